//! Blocking calls to step-ca and the directory, since the worker has no runtime of its own.

use std::time::Duration;

/// Runs one request to completion, or returns `None` after `limit`.
pub(crate) fn block_on_with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = T>,
) -> std::io::Result<Option<T>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
    // Create the timeout inside the runtime, whose clock it needs.
    let answer = runtime.block_on(async { tokio::time::timeout(limit, request).await });
    // Do not wait for a pending name lookup.
    runtime.shutdown_background();
    Ok(answer.ok())
}
