//! The requests for webhooks, in each format. Pure.
//!
//! Causes hold the output of containers. It goes only into the body, and never as markup.

use serde::Serialize;
use skep_proto::time::WallTime;
use time::OffsetDateTime;

use crate::state::webhooks::{Message, WebhookFormat};
use crate::state::{Problem, Severity};

/// ntfy turns a message of more than 4,096 bytes into an attachment, and Slack splits one of more than 4,000 characters.
const MAX_TEXT_BYTES: usize = 3500;
/// Discord takes 2,000 characters, also in Slack's format.
const SHORT_TEXT_BYTES: usize = 1900;
const NAMES_TEXT_BYTES: usize = 400;
/// The problems of each list in a shortened document.
const SHORT_LIST: usize = 5;
/// Discord's flag that turns the previews of links off.
const SUPPRESS_EMBEDS: u32 = 1 << 2;
const JSON: (&str, &str) = ("content-type", "application/json");

/// What a request says.
#[derive(Clone, Copy)]
pub(super) enum Event<'a> {
    Problems(&'a Message),
    Test,
    Ping,
}

/// How much of a message is sent. A receiver that refuses one form gets the next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Detail {
    Full,
    Short,
    /// Without the causes, which hold the output of containers.
    Names,
    /// Without any text of a user.
    Counts,
}

/// The headers and the body of a POST request.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Payload {
    pub(super) headers: Vec<(&'static str, &'static str)>,
    pub(super) body: String,
}

#[derive(Serialize)]
struct Document<'a> {
    r#type: &'static str,
    /// Only for problems. It is the same when a message is repeated.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    cluster: &'a str,
    time: String,
    summary: String,
    started: Vec<ProblemDocument<'a>>,
    ended: Vec<ProblemDocument<'a>>,
    more_started: usize,
    more_ended: usize,
}

#[derive(Serialize)]
struct ProblemDocument<'a> {
    name: &'a str,
    severity: &'static str,
    object_type: &'a str,
    object: &'a str,
    object_id: &'a str,
    since: String,
    cause: &'a str,
    advice: &'a str,
    command: &'a str,
}

#[derive(Serialize)]
struct SlackMessage {
    text: String,
    mrkdwn: bool,
    unfurl_links: bool,
    unfurl_media: bool,
}

#[derive(Serialize)]
struct DiscordMessage {
    content: String,
    allowed_mentions: AllowedMentions,
    flags: u32,
}

#[derive(Serialize)]
struct AllowedMentions {
    /// The kinds of mention that notify somebody.
    parse: [&'static str; 0],
}

/// Returns the request that tells a receiver of `event` in the cluster with the ID `cluster`.
pub(super) fn render(
    format: WebhookFormat,
    event: Event<'_>,
    cluster: &str,
    now: WallTime,
    detail: Detail,
) -> serde_json::Result<Payload> {
    let (headers, body) = match format {
        WebhookFormat::Json | WebhookFormat::Ping => (
            vec![JSON],
            serde_json::to_string(&document(event, cluster, now).shortened(detail))?,
        ),
        WebhookFormat::Slack => {
            let message = SlackMessage {
                text: text(event, cluster, detail, escape_for_slack),
                mrkdwn: false,
                unfurl_links: false,
                unfurl_media: false,
            };
            (vec![JSON], serde_json::to_string(&message)?)
        }
        WebhookFormat::Ntfy => (
            ntfy_headers(event),
            text(event, cluster, detail, str::to_owned),
        ),
        WebhookFormat::Discord => {
            // Discord reads no markup in a code block, which only backticks can end.
            let escape = |text: &str| without_mentions(text).replace('`', "'");
            let text = text(event, cluster, detail.max(Detail::Short), escape);
            let message = DiscordMessage {
                content: format!("```\n{text}\n```"),
                allowed_mentions: AllowedMentions { parse: [] },
                flags: SUPPRESS_EMBEDS,
            };
            (vec![JSON], serde_json::to_string(&message)?)
        }
    };
    Ok(Payload { headers, body })
}

fn document<'a>(event: Event<'a>, cluster: &'a str, now: WallTime) -> Document<'a> {
    let (r#type, message) = match event {
        Event::Problems(message) => ("problems", Some(message)),
        Event::Test => ("test", None),
        Event::Ping => ("ping", None),
    };
    let started = message.iter().flat_map(|message| &message.started);
    let ended = message.iter().flat_map(|message| &message.ended);
    Document {
        r#type,
        id: message.map(|message| format!("{}-{}", message.created.unix_millis(), message.number)),
        cluster,
        time: timestamp(message.map_or(now, |message| message.created)),
        summary: summary(event),
        started: started.map(problem_document).collect(),
        ended: ended.map(problem_document).collect(),
        more_started: message.map_or(0, |message| message.more_started),
        more_ended: message.map_or(0, |message| message.more_ended),
    }
}

impl Document<'_> {
    fn shortened(mut self, detail: Detail) -> Self {
        let max = match detail {
            Detail::Full => return self,
            Detail::Short => usize::MAX,
            Detail::Names => SHORT_LIST,
            Detail::Counts => 0,
        };
        // A program matches ends with starts, so the texts go before any problem does.
        for (problems, more) in [
            (&mut self.started, &mut self.more_started),
            (&mut self.ended, &mut self.more_ended),
        ] {
            *more += problems.len().saturating_sub(max);
            problems.truncate(max);
            for problem in problems {
                problem.cause = "";
                problem.advice = "";
                problem.command = "";
            }
        }
        self
    }
}

fn problem_document(problem: &Problem) -> ProblemDocument<'_> {
    ProblemDocument {
        name: &problem.key.name,
        severity: problem.severity.word(),
        object_type: &problem.key.object_type,
        object: &problem.key.object,
        object_id: &problem.key.object_id,
        since: timestamp(problem.since),
        cause: &problem.cause,
        advice: &problem.advice,
        command: &problem.command,
    }
}

/// Formats a time as in RFC 3339.
pub(super) fn timestamp(at: WallTime) -> String {
    let seconds = i64::try_from(at.unix_millis() / 1000).unwrap_or_default();
    let at = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = (at.year(), u8::from(at.month()), at.day());
    let (hour, minute, second) = at.to_hms();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

fn summary(event: Event<'_>) -> String {
    let message = match event {
        Event::Problems(message) => message,
        Event::Test => return "this is a test of the webhook".to_owned(),
        Event::Ping => return "the cluster has a quorum".to_owned(),
    };
    let counts = [
        (message.started.len() + message.more_started, "started"),
        (message.ended.len() + message.more_ended, "ended"),
    ];
    let parts = counts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, verb)| {
            format!(
                "{count} problem{} {verb}",
                if count == 1 { "" } else { "s" }
            )
        });
    Vec::from_iter(parts).join(", ")
}

/// Returns a message for people, with as many problems as fit.
fn text(event: Event<'_>, cluster: &str, detail: Detail, escape: fn(&str) -> String) -> String {
    let cluster = cluster.get(..12).unwrap_or(cluster);
    let mut text = format!("skep cluster {cluster}: {}", summary(event));
    let Event::Problems(message) = event else {
        return text;
    };

    let max = match detail {
        Detail::Full => MAX_TEXT_BYTES,
        Detail::Short => SHORT_TEXT_BYTES,
        Detail::Names => NAMES_TEXT_BYTES,
        Detail::Counts => 0,
    };
    let started = message.started.iter().map(|problem| {
        (
            problem.severity.word().to_uppercase(),
            problem,
            explanation(problem),
        )
    });
    let ended = message
        .ended
        .iter()
        .map(|problem| ("ENDED".to_owned(), problem, String::new()));
    let paragraphs = Vec::from_iter(started.chain(ended).map(|(word, problem, explanation)| {
        (
            escape(&format!("\n\n{word} {}", title(problem))),
            escape(&explanation),
        )
    }));

    // The explanations leave space for the titles, but the worst problems keep theirs.
    let titles: usize = paragraphs.iter().map(|(title, _)| title.len()).sum();
    let mut free = max.saturating_sub(text.len() + titles).max(max * 2 / 3);
    let mut omitted = message.more_started + message.more_ended;
    for (title, explanation) in paragraphs {
        if text.len() + title.len() > max {
            omitted += 1;
            continue;
        }
        text += &title;
        if detail < Detail::Names && explanation.len() <= free.min(max - text.len()) {
            free -= explanation.len();
            text += &explanation;
        }
    }
    if omitted > 0 {
        text += &format!("\n\nand {omitted} more; see: skep status");
    }
    text
}

fn title(problem: &Problem) -> String {
    let key = &problem.key;
    let title = format!("{}: {} {}", key.name, key.object_type, key.object);
    title.trim_end().to_owned()
}

fn explanation(problem: &Problem) -> String {
    let mut text = format!("\n{}\nNext: {}", problem.cause, problem.advice);
    if !problem.command.is_empty() {
        text += &format!(": {}", problem.command);
    }
    text
}

/// Discord and Mattermost take Slack's format, and find these mentions in plain text. A space without width breaks them.
fn without_mentions(text: &str) -> String {
    let mut text = text.to_owned();
    for group in ["everyone", "here", "channel", "all"] {
        text = text.replace(&format!("@{group}"), &format!("@\u{200b}{group}"));
    }
    text
}

/// Slack reads mentions and links between `<` and `>`, also where its other markup is off.
fn escape_for_slack(text: &str) -> String {
    without_mentions(text)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn ntfy_headers(event: Event<'_>) -> Vec<(&'static str, &'static str)> {
    let worst = match event {
        Event::Problems(message) => message.started.iter().map(|problem| problem.severity).max(),
        Event::Test | Event::Ping => None,
    };
    let (priority, tag) = match worst {
        Some(Severity::Critical) => ("high", "rotating_light"),
        Some(Severity::Warning) => ("default", "warning"),
        None => ("default", "white_check_mark"),
    };
    vec![
        ("content-type", "text/plain; charset=utf-8"),
        ("title", "skep"),
        ("priority", priority),
        ("tags", tag),
    ]
}
