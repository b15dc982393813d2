//! Rows that no controller writes, and that `store move` must not read into memory.

use lucia_controller::failover::{Destination, move_store};
use lucia_controller::store::discard;
use lucia_tests::postgres::PostgresServer;

use crate::world::{SEEDS, World};

const ID_MAX: usize = 256;
const ROW_MAX: usize = 128 << 20;

/// Makes PostgreSQL take longer for the largest row than it may for a small one.
const SLOW_SERVER: &str = "\
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(6); RETURN NEW; END'; \
    CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN \
        IF to_regclass('file_chunks') IS NOT NULL THEN \
            CREATE OR REPLACE TRIGGER slow BEFORE INSERT ON file_chunks FOR EACH ROW \
                WHEN (NEW.id = 'largest') EXECUTE FUNCTION slow(); \
        END IF; END$$; \
    CREATE EVENT TRIGGER watch ON ddl_command_end WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION watch()";

mod soak_only {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn move_refuses_large_rows_and_leaves_out_long_ids() {
        let (world, unused) = (World::new(SEEDS[0]), PostgresServer::create().unwrap());
        unused.sql(SLOW_SERVER).unwrap();
        let (longest, too_long) = ("a".repeat(ID_MAX), "b".repeat(ID_MAX + 1));
        let in_sqlite: fn(usize) -> String = |size| format!("CAST(printf('%.*c', {size}, 'x') AS BLOB)");
        let in_postgres: fn(usize) -> String = |size| format!("repeat('x', {size})::bytea");
        for (body, to) in [(in_sqlite, unused.url().parse().unwrap()), (in_postgres, Destination::Sqlite)] {
            world.kill_controller().await;
            let rows = [(&*longest, 1), (&too_long, 1), ("largest", ROW_MAX), ("too-large", ROW_MAX + 1)];
            let rows = rows.map(|(id, size)| format!("('{id}', {})", body(size))).join(", ");
            world.sql(&format!("DELETE FROM file_chunks; INSERT INTO file_chunks VALUES {rows}"));

            let (config, fleet) = (world.controller_config(), world.fleet_id());
            let refusal = lucia_worker::error_chain(&*move_store(&config, fleet, &to, world.now()).unwrap_err());
            assert!(refusal.contains("file_chunks/too-large") && refusal.contains("--discard"), "{to}: {refusal}");
            assert!(unused.rows("site").is_err(), "{to}: nothing is copied");

            // The site is still where it was, and the advice works.
            discard(&config, fleet, "file_chunks/too-large", world.now()).unwrap();
            world.move_without_starting().await;
            let moved: Vec<_> = world.rows("file_chunks").into_iter().map(|(id, body)| (id, body.len())).collect();
            assert_eq!(moved, [(longest.clone(), 1), ("largest".to_owned(), ROW_MAX)], "{to}");
            world.start_controller();
            // The copy of a discarded row is named by the time.
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    }
}
