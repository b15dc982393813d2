//! The page's static files: one stylesheet, and script modules with one concern each.

use std::io::Write as _;
use std::sync::OnceLock;

use flate2::Compression;
use flate2::write::GzEncoder;

/// The table of files: each is one row, served under its name.
macro_rules! assets {
    ($($name:ident $file:literal;)*) => {
        /// A file of the page. A closed list.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Asset { $($name,)* }

        impl Asset {
            pub(crate) const ALL: &'static [Self] = &[$(Self::$name),*];

            pub(crate) const fn path(self) -> &'static str {
                match self { $(Self::$name => concat!("/assets/", $file),)* }
            }

            /// Compressed once, on first use.
            pub(crate) fn gzipped(self) -> Option<&'static [u8]> {
                let once = match self {
                    $(Self::$name => {
                        static ONCE: OnceLock<Option<Vec<u8>>> = OnceLock::new();
                        &ONCE
                    })*
                };
                once.get_or_init(|| gzip(self.text())).as_deref()
            }

            pub(crate) const fn text(self) -> &'static str {
                match self { $(Self::$name => include_str!(concat!("../../page/", $file)),)* }
            }
        }
    };
}

assets! {
    Style "lucia.css";
    Lucia "lucia.js";
    Alerts "alerts.js";
    Call "call.js";
    Export "export.js";
    Forms "forms.js";
    Charts "charts.js";
    Fleet "fleet.js";
    Jobs "jobs.js";
    Keys "keys.js";
    ListStyle "lists.css";
    Live "live.js";
    Logs "logs.js";
    Machines "machines.js";
    Notice "notice.js";
    Orders "orders.js";
    Passkeys "passkeys.js";
    Refresh "refresh.js";
    Servers "servers.js";
    Services "services.js";
    Scripts "scripts.js";
    Stream "stream.js";
    ServersStyle "servers.css";
    Standing "standing.js";
    Tabs "tabs.js";
    Text "text.js";
    Time "time.js";
    Top "top.js";
    Stacks "stacks.js";
    Updates "updates.js";
    UpdatesStyle "updates.css";
}

impl Asset {
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::Style | Self::UpdatesStyle | Self::ServersStyle | Self::ListStyle => "text/css; charset=utf-8",
            _ => "text/javascript; charset=utf-8",
        }
    }
}

pub(crate) fn gzip(text: &str) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(3));
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).ok()
}
