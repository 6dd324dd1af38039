//! Applies the Dockerfile instructions of `import --change` to an image's configuration. Pure.

use serde_json::json;
use skep_proto::unit;

use super::config::{ImageConfig, ImageHealth};

const SUPPORTED: &str =
    "CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, STOPSIGNAL, USER, VOLUME and WORKDIR";

impl ImageConfig {
    /// Applies instructions, one on each line.
    ///
    /// # Errors
    /// Names the instruction and what is wrong with it.
    pub fn apply_changes(&mut self, changes: &[String]) -> Result<(), String> {
        let lines = changes.iter().flat_map(|it| it.lines()).map(str::trim);
        for line in lines.filter(|it| !it.is_empty()) {
            self.apply(line)
                .map_err(|reason| format!("invalid change \"{line}\": {reason}"))?;
        }
        Ok(())
    }

    fn apply(&mut self, line: &str) -> Result<(), String> {
        let (keyword, rest) = first_word(line);
        if rest.is_empty() {
            return Err("expected an instruction and its arguments".to_owned());
        }
        let words = words(rest, &self.env);
        match keyword.to_ascii_uppercase().as_str() {
            "CMD" => self.cmd = command(rest),
            "ENTRYPOINT" => self.entrypoint = command(rest),
            "ENV" => {
                for (name, value) in pairs(words?)? {
                    let prefix = format!("{name}=");
                    self.env.retain(|it| !it.starts_with(&prefix));
                    self.env.push(prefix + &value);
                }
            }
            "LABEL" => self.labels.extend(pairs(words?)?),
            "EXPOSE" => {
                for word in words? {
                    let ports = ports(&word)?.into_iter().map(|it| (it, json!({})));
                    self.exposed_ports.extend(ports);
                }
            }
            "VOLUME" => {
                let paths: Vec<String> = serde_json::from_str(rest).or(words)?;
                if paths.iter().any(String::is_empty) {
                    return Err("a path is empty".to_owned());
                }
                let volumes = paths.into_iter().map(|it| (it, json!({})));
                self.volumes.extend(volumes);
            }
            "USER" => self.user = words?.join(" "),
            "WORKDIR" => {
                let path = words?.join(" ");
                self.working_dir = match path.starts_with('/') {
                    true => path,
                    false => format!("{}/{path}", self.working_dir.trim_end_matches('/')),
                };
            }
            "STOPSIGNAL" => {
                self.stop_signal = words?.join(" ");
                unit::signal(&self.stop_signal)?;
            }
            "HEALTHCHECK" => self.healthcheck = Some(health(rest)?),
            _ => return Err(format!("the supported instructions are {SUPPORTED}")),
        }
        Ok(())
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let (first, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (first, rest.trim_start())
}

/// Reads a JSON array, or else a line for the shell.
fn command(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| ["/bin/sh", "-c", text].map(String::from).into())
}

/// Splits at white space, removes quotes and escapes, and substitutes `$NAME` and `${NAME}` from `env`.
fn words(text: &str, env: &[String]) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars().peekable();
    let in_name = |c: &char| c.is_alphanumeric() || *c == '_';
    while let Some(c) = chars.next() {
        if c.is_whitespace() && quote.is_none() {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match (c, quote) {
            _ if quote == Some(c) => quote = None,
            ('"' | '\'', None) => quote = Some(c),
            ('\\', None) => word.extend(chars.next()),
            ('\\', Some('"')) => word.push(chars.next_if(|it| "\"$\\".contains(*it)).unwrap_or(c)),
            ('$', None | Some('"')) if chars.peek().is_some_and(|it| *it == '{' || in_name(it)) => {
                let is_braced = chars.next_if_eq(&'{').is_some();
                let name: String = std::iter::from_fn(|| chars.next_if(in_name)).collect();
                if is_braced && chars.next() != Some('}') {
                    return Err("expected a variable of the form ${NAME}".to_owned());
                }
                let prefix = format!("{name}=");
                word.extend(env.iter().find_map(|it| it.strip_prefix(&prefix)));
            }
            _ => word.push(c),
        }
    }
    match quote {
        Some(quote) => Err(format!("the closing {quote} is missing")),
        None => Ok(words.into_iter().chain(word).collect()),
    }
}

/// Reads `NAME=VALUE…`, or the older `NAME VALUE`.
fn pairs(words: Vec<String>) -> Result<Vec<(String, String)>, String> {
    if let [name, value @ ..] = words.as_slice()
        && !(name.is_empty() || name.contains('=') || value.is_empty())
    {
        return Ok(vec![(name.clone(), value.join(" "))]);
    }
    let pair = |word: &String| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!("expected NAME=VALUE, found \"{word}\"")),
    };
    words.iter().map(pair).collect()
}

/// Reads `PORT[-PORT][/PROTOCOL]`.
fn ports(word: &str) -> Result<Vec<String>, String> {
    let lower = word.to_ascii_lowercase();
    let (range, protocol) = lower.split_once('/').unwrap_or((&lower, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.parse::<u16>(), last.parse::<u16>(), protocol) {
        (Ok(first), Ok(last), "tcp" | "udp" | "sctp") if first <= last => Ok((first..=last)
            .map(|it| format!("{it}/{protocol}"))
            .collect()),
        _ => Err(format!(
            "\"{word}\" is not a port such as 80, 53/udp or 8000-8010"
        )),
    }
}

/// Reads `NONE`, or `[--OPTION=VALUE…] CMD COMMAND`.
fn health(mut text: &str) -> Result<ImageHealth, String> {
    let mut health = ImageHealth::default();
    while let Some(flagged) = text.strip_prefix("--") {
        let (option, rest) = first_word(flagged);
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let nanos = || -> Result<i64, String> {
            let nanos = unit::duration(value)?.as_nanos();
            i64::try_from(nanos).map_err(|_| format!("--{name} is too long"))
        };
        match name {
            "interval" => health.interval = nanos()?,
            "timeout" => health.timeout = nanos()?,
            "start-period" => health.start_period = nanos()?,
            "start-interval" => health.start_interval = nanos()?,
            "retries" => {
                let count = value.parse::<u32>();
                health.retries = count.map_err(|_| "--retries is not a number")?.into();
            }
            _ => return Err(format!("there is no option --{name}")),
        }
        text = rest;
    }
    let (keyword, rest) = first_word(text);
    let words = serde_json::from_str::<Vec<String>>(rest);
    health.test = match (keyword.to_ascii_uppercase().as_str(), words) {
        ("NONE", _) if rest.is_empty() => vec!["NONE".to_owned()],
        ("CMD", Ok(words)) if !words.is_empty() => [vec!["CMD".to_owned()], words].concat(),
        ("CMD", Err(_)) if !rest.is_empty() => vec!["CMD-SHELL".to_owned(), rest.to_owned()],
        _ => return Err("expected NONE, or CMD and a command".to_owned()),
    };
    Ok(health)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(text: &str) -> Result<serde_json::Value, String> {
        let mut config = ImageConfig::default();
        config.apply_changes(&[text.to_owned()])?;
        Ok(serde_json::to_value(config).unwrap())
    }

    #[test]
    fn instructions_set_the_configuration() {
        for (text, expected) in [
            (r#"CMD ["a", "b c"]"#, json!({"Cmd": ["a", "b c"]})),
            (
                "entrypoint echo it's $A",
                json!({"Entrypoint": ["/bin/sh", "-c", "echo it's $A"]}),
            ),
            (
                "ENV A x y\r\nENV B=\"${A}!\" C='$A' D=\\$A E=\nENV A=$A$N",
                json!({"Env": ["B=x y!", "C=$A", "D=$A", "E=", "A=x y"]}),
            ),
            (r#"LABEL "a b"=c"#, json!({"Labels": {"a b": "c"}})),
            (
                "EXPOSE 53/UDP 80-81",
                json!({"ExposedPorts": {"53/udp": {}, "80/tcp": {}, "81/tcp": {}}}),
            ),
            (
                "VOLUME /a\nVOLUME [\"/b c\"]",
                json!({"Volumes": {"/a": {}, "/b c": {}}}),
            ),
            ("WORKDIR a\nWORKDIR b", json!({"WorkingDir": "/a/b"})),
            (
                "USER 7:8\nSTOPSIGNAL SIGINT",
                json!({"User": "7:8", "StopSignal": "SIGINT"}),
            ),
        ] {
            assert_eq!(applied(text), Ok(expected), "{text}");
        }
        let health =
            &applied("HEALTHCHECK --interval=2s --retries=4 CMD up").unwrap()["Healthcheck"];
        assert_eq!(
            json!([health["Test"], health["Interval"], health["Retries"]]),
            json!([["CMD-SHELL", "up"], 2_000_000_000, 4])
        );
    }

    #[test]
    fn invalid_instructions_are_refused_with_the_reason() {
        for (text, reason) in [
            ("RUN true", "supported instructions"),
            ("CMD", "its arguments"),
            ("ENV A", "NAME=VALUE"),
            ("ENV A=\"b", "closing \""),
            ("ENV A=${B:-c}", "${NAME}"),
            ("EXPOSE 70000", "not a port"),
            ("STOPSIGNAL NEVER", "NEVER"),
            ("HEALTHCHECK --often CMD up", "--often"),
            ("HEALTHCHECK CMD []", "a command"),
        ] {
            let error = applied(text).unwrap_err();
            assert!(error.contains(text) && error.contains(reason), "{error}");
        }
    }
}
