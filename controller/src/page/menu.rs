//! The page's menu.

/// A path, its name, and its icon as the outline of an SVG path on a grid of 24 by 24.
type Link = (&'static str, &'static str, &'static str);

const GROUPS: [(&str, &[Link]); 3] = [
    (
        "Fleet",
        &[
            ("/", "Servers", "M3 4h18v6H3zM3 14h18v6H3zM7 7h0M7 17h0"),
            ("/alerts", "Alerts", "M4 17l2-3v-4a6 6 0 0 1 12 0v4l2 3zM10 21h4"),
            ("/checks", "Checks", "M3 12h4l3-7 4 14 3-7h4"),
            ("/updates", "Updates", "M12 3v12M7 10l5 5 5-5M4 20h16"),
            ("/packages", "Packages", "M12 3l8 4v10l-8 4-8-4V7zM4 7l8 4 8-4M12 11v10"),
            ("/stacks", "Stacks", "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5"),
            ("/logs", "Logs", "M4 5h16M4 10h11M4 15h16M4 20h8"),
        ],
    ),
    (
        "Changes",
        &[
            ("/scripts", "Scripts", "M4 6l6 6-6 6M13 19h7"),
            ("/schedules", "Schedules", "M4 5h16v16H4zM4 10h16M8 3v4M16 3v4"),
            ("/orders", "Orders", "M5 3h14v18H5zM9 12l2 2 4-4"),
            ("/audit", "Audit", "M12 3a9 9 0 1 0 .01 0M12 7v5l3 2"),
        ],
    ),
    (
        "Access",
        &[
            ("/keys", "SSH keys", "M7 8a4 4 0 1 0 .01 0M11 12h10v4M17 12v3"),
            ("/add-server", "Add server", "M12 3a9 9 0 1 0 .01 0M12 8v8M8 12h8"),
            ("/owners", "Owners", "M12 3l8 3v6c0 4-3 7-8 9-5-2-8-5-8-9V6z"),
            ("/account", "Account", "M12 3a4 4 0 1 0 .01 0M4 21a8 6 0 0 1 16 0"),
        ],
    ),
];

pub(super) struct MenuGroup {
    pub(super) name: &'static str,
    pub(super) entries: Vec<MenuEntry>,
}

pub(super) struct MenuEntry {
    pub(super) path: &'static str,
    pub(super) name: &'static str,
    pub(super) icon: &'static str,
    pub(super) is_current: bool,
}

pub(super) fn menu_groups(route: &str, is_allowed: impl Fn(&str) -> bool) -> Vec<MenuGroup> {
    // A document without an entry highlights its parent.
    let current = match route {
        "/servers/{id}" | "/devices/{id}" | "/run" | "/restart" => "/",
        "/orders/{code}" => "/orders",
        "/stacks/{code}" => "/stacks",
        "/packages/history" => "/packages",
        "/passkeys" => "/account",
        "/join-tokens" => "/add-server",
        route => route,
    };
    let group = |(name, links): (&'static str, &[Link])| {
        let allowed = links.iter().filter(|(path, ..)| is_allowed(path));
        let entries = allowed.map(|&(path, name, icon)| MenuEntry { path, name, icon, is_current: path == current });
        MenuGroup { name, entries: entries.collect() }
    };
    GROUPS.map(group).into()
}
