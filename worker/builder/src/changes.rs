//! Applies the Dockerfile instructions of `import --change` and `commit --change` to an image's configuration. Pure.

use skep_image::ImageConfig;

use crate::budget::Budget;
use crate::dockerfile;
use crate::expand::Variables;
use crate::plan::{Arguments, Settings};

const SUPPORTED: &str =
    "CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, STOPSIGNAL, USER, VOLUME, WORKDIR";

/// Changes a configuration as a Dockerfile does.
pub trait ApplyChanges {
    /// Applies instructions, one on each line.
    ///
    /// # Errors
    /// Names the instruction and what is wrong with it.
    fn apply_changes(&mut self, changes: &[String]) -> Result<(), String>;
}

impl ApplyChanges for ImageConfig {
    fn apply_changes(&mut self, changes: &[String]) -> Result<(), String> {
        let mut settings = Settings::keeping(self.clone());
        let budget = Budget::default();
        let lines = changes.iter().flat_map(|it| it.lines()).map(str::trim);
        for line in lines.filter(|it| !it.is_empty()) {
            apply(&mut settings, line, &budget)
                .map_err(|reason| format!("invalid change \"{line}\": {reason}"))?;
        }
        *self = settings.config;
        Ok(())
    }
}

fn apply(settings: &mut Settings, line: &str, budget: &Budget) -> Result<(), String> {
    let keyword = line.split_once(char::is_whitespace);
    let (keyword, _) = keyword.ok_or("expected an instruction and its arguments")?;
    if !SUPPORTED
        .split(", ")
        .any(|it| it.eq_ignore_ascii_case(keyword))
    {
        return Err(format!("the supported instructions are {SUPPORTED}"));
    }
    let none = &Variables::new();
    let arguments = Arguments {
        given: none,
        globals: none,
        budget,
    };
    // The only action is to create the working directory, which a container's start does too.
    settings
        .apply(&dockerfile::trigger(line, 1)?, arguments)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
                json!({"Env": ["A=x y", "B=x y!", "C=$A", "D=$A", "E="]}),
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
            ("ENV A=b c", "NAME=VALUE"),
            ("ENV A=\"b", "\""),
            ("EXPOSE 70000", "not a port"),
            ("STOPSIGNAL NEVER", "NEVER"),
            ("HEALTHCHECK --often CMD up", "--often"),
        ] {
            let error = applied(text).unwrap_err();
            assert!(error.contains(text) && error.contains(reason), "{error}");
        }
    }
}
