//! How the worker, which has no runtime of its own, asks step-ca or the directory.

use std::time::Duration;

/// Waits for the answer to one question; gives none once `limit` has passed.
pub(crate) fn within<T>(limit: Duration, question: impl Future<Output = T>) -> std::io::Result<Option<T>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
    // The timeout is made inside, where the runtime's clock is.
    let answer = runtime.block_on(async { tokio::time::timeout(limit, question).await });
    // A name that is still being looked up is not waited for.
    runtime.shutdown_background();
    Ok(answer.ok())
}
