//! The documents and files of the page.

use crate::page::Asset;

/// The table of documents.
macro_rules! pages {
    ($($name:ident $path:literal $who:ident;)*) => {
        /// A document or a file of the page. A closed list.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Page { $($name,)* File(Asset) }

        impl Page {
            /// Every document and every file.
            pub(super) fn all() -> impl Iterator<Item = Self> {
                [$(Self::$name),*].into_iter().chain(Asset::ALL.iter().copied().map(Self::File))
            }

            pub(super) const fn path(self) -> &'static str {
                match self { $(Self::$name => $path,)* Self::File(file) => file.path() }
            }

            /// Whether it is served without signing in.
            pub(super) const fn is_public(self) -> bool {
                let who = match self { $(Self::$name => PageAccess::$who,)* Self::File(_) => PageAccess::Anyone };
                matches!(who, PageAccess::Anyone)
            }
        }
    };
}

enum PageAccess {
    Anyone,
    SignedIn,
}

pages! {
    Servers "/" SignedIn;
    Server "/servers/{id}" SignedIn;
    Machine "/devices/{id}" SignedIn;
    Orders "/orders" SignedIn;
    Order "/orders/{code}" SignedIn;
    Run "/run" SignedIn;
    Restart "/restart" SignedIn;
    Scripts "/scripts" SignedIn;
    Alerts "/alerts" SignedIn;
    Updates "/updates" SignedIn;
    Packages "/packages" SignedIn;
    PackageHistory "/packages/history" SignedIn;
    Stacks "/stacks" SignedIn;
    Checks "/checks" SignedIn;
    Schedules "/schedules" SignedIn;
    Logs "/logs" SignedIn;
    Keys "/keys" SignedIn;
    Owners "/owners" SignedIn;
    Audit "/audit" SignedIn;
    AuditExport "/export/audit" SignedIn;
    OrdersExport "/export/orders" SignedIn;
    Account "/account" SignedIn;
    AddServer "/add-server" SignedIn;
    JoinTokens "/join-tokens" SignedIn;
    SignIn "/sign-in" Anyone;
    Passkeys "/passkeys" Anyone;
}

/// Marks the page's background requests, which do not keep a session alive.
pub(super) const BACKGROUND: &str = "lucia-background";
