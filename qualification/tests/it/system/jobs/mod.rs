//! Jobs under a real systemd of both suites, ordered with the real `luciactl`.

mod agent_updates;
pub(super) mod copies;
mod findings;
mod keys;
mod kills;
mod logs;
mod loops;
mod owner;
mod real_servers;
mod restarts;
mod runtime;
mod schedules;
mod script_inputs;
mod scripts;
mod stack_owners;
mod stacks;
mod top;
pub(super) mod updates;

/// Each of these leaves the fleet in working order, so they share one.
#[test]
fn harmless_stories() {
    owner::on_both_suites("harmless", 1, |fleet| {
        scripts::every_script_ends_once_within_its_limits(fleet);
        restarts::a_restart_happens_once_and_only_where_it_may(fleet);
        logs::logs_arrive_once_and_in_order_across_restarts(fleet);
        top::top_names_a_busy_unit_and_container(fleet);
    });
}
