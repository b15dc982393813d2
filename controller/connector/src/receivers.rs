//! Sends one message to one receiver, in its format. Text from a node can neither add a header nor mention anyone.

mod email;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use lucia_daemon::failure::Failure;
use lucia_people::api::alerts::Notification;
use lucia_people::api::alerts::kinds::Severity;
use lucia_proto::base::time::UnixTime;
use ring::hmac;

use crate::alerts::outbox::Message;
use crate::alerts::text::{body, link, title, truncate};
use crate::config::{Protocol, ReceiverSettings};
use crate::peer::{HttpPeer, PeerError, require_success, with_json};

/// ntfy turns a longer message into an attachment, or refuses it.
const NTFY_MAX: usize = 4000;
/// Slack splits a longer one.
const SLACK_MAX: usize = 3500;
const RESPONSE_MAX: usize = 256 * 1024;

pub(crate) struct Receiver {
    http: HttpPeer,
    protocol: Protocol,
    page_url: Option<String>,
}

impl Receiver {
    pub(crate) fn new(ReceiverSettings { peer, protocol, page_url, .. }: ReceiverSettings) -> Self {
        Self { http: HttpPeer::new(peer), protocol, page_url }
    }

    pub(crate) async fn send(&mut self, message: &Message, now: UnixTime) -> Result<(), PeerError> {
        let (request, notification) = (self.http.request(Method::POST, ""), &message.notification);
        let link = self.page_url.as_ref().map(|page_url| link(notification, page_url));
        let last_line = link.as_ref().map(|link| format!("\n{link}")).unwrap_or_default();
        let (request, content) = match &self.protocol {
            Protocol::Email(settings) => return email::send(&mut self.http.peer, settings, message, &last_line).await,
            Protocol::Ntfy(authorization) => {
                let request = authorization.iter().fold(request, |request, value| request.header(AUTHORIZATION, value));
                let request = link.iter().fold(request, |request, link| request.header("click", link));
                (with_ntfy_headers(request, notification), truncate(&body(notification), NTFY_MAX).into_bytes())
            }
            Protocol::Slack => (with_json(request), slack_json(notification, &last_line).into_bytes()),
            Protocol::Webhook(keys) => {
                let json = serde_json::to_vec(notification).map_err(Failure::from)?;
                (with_signatures(with_json(request), keys, &format!("msg_{}", message.id), now, &json), json)
            }
        };
        if matches!(self.protocol, Protocol::Webhook(_)) {
            return self.http.send_once(request, content).await;
        }
        let response = self.http.send(request, content, RESPONSE_MAX).await;
        self.http.disconnect();
        // A login page or a wrong path also answers with 200. The type says nothing: Slack's "ok" is text/html too.
        if require_success(response?)?.body().trim_ascii_start().starts_with(b"<") {
            return Err(PeerError::new("it responded with a web page; check the URL"));
        }
        Ok(())
    }
}

fn with_ntfy_headers(request: Builder, notification: &Notification) -> Builder {
    let open = notification.data.first.iter().filter(|alert| alert.ended_at.is_none());
    let (priority, tag) = match open.map(|alert| alert.finding.severity).max() {
        Some(Severity::Critical) => ("high", "rotating_light"),
        Some(Severity::Warning) => ("default", "warning"),
        Some(Severity::Info) => ("low", "information_source"),
        None => ("default", "white_check_mark"),
    };
    // RFC 2047, always: ntfy would also decode what only looks encoded.
    let title = format!("=?UTF-8?B?{}?=", STANDARD.encode(title(notification)));
    request.header("title", title).header("priority", priority).header("tags", tag).header(CONTENT_TYPE, "text/plain")
}

fn slack_json(notification: &Notification, last_line: &str) -> String {
    // Compatible servers take plain `@channel` as a mention and `[text](URL)` as a link; a zero-width space ends both.
    let text = format!("{}\n{}", title(notification), body(notification))
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('@', "@\u{200b}")
        .replace("](", "]\u{200b}(");
    serde_json::json!({"text": truncate(&text, SLACK_MAX) + last_line, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false})
        .to_string()
}

/// Signs as Standard Webhooks defines, once with each key.
fn with_signatures(request: Builder, keys: &[hmac::Key], id: &str, now: UnixTime, body: &[u8]) -> Builder {
    let signed = [format!("{id}.{}.", now.secs()).as_bytes(), body].concat();
    let signatures: Vec<_> =
        keys.iter().map(|key| format!("v1,{}", STANDARD.encode(hmac::sign(key, &signed)))).collect();
    request
        .header("webhook-id", id)
        .header("webhook-timestamp", now.secs())
        .header("webhook-signature", signatures.join(" "))
}
