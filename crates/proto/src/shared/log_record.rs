//! Structured log records, which explain the protocol's decisions to the user's logger.

use std::sync::Arc;

/// The severity of a [`LogRecord`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum LogLevel {
    /// Details for diagnosing the protocol's behaviour.
    Debug = 0,
    /// Normal but infrequent decisions.
    Info = 1,
    /// Decisions that may need an operator's attention.
    Warn = 2,
}

/// A log message with structured fields.
#[derive(Clone, PartialEq, Debug)]
pub struct LogRecord {
    pub level: LogLevel,
    /// The fixed message. Variable details go in `facts`.
    pub text: &'static str,
    /// The fields, as (name, value).
    pub facts: Vec<(&'static str, Fact)>,
}

/// The value of a log field.
#[derive(Clone, PartialEq, Debug)]
pub enum Fact {
    Number(f64),
    Flag(bool),
    /// A name or an address.
    Text(Arc<str>),
    /// A JSON array.
    List(Vec<Fact>),
    /// A JSON object.
    Group(Vec<(&'static str, Fact)>),
}

impl LogRecord {
    /// Serializes the fields as a JSON object.
    pub fn facts_json(&self) -> String {
        to_json(&self.facts)
    }
}

/// Serializes fields as a JSON object.
pub fn to_json(facts: &[(&'static str, Fact)]) -> String {
    let mut json = String::new();
    write_group(facts, &mut json);
    json
}

fn write_group(facts: &[(&'static str, Fact)], json: &mut String) {
    json.push('{');
    for (at, (name, fact)) in facts.iter().enumerate() {
        if at > 0 {
            json.push(',');
        }
        write_text(name, json);
        json.push(':');
        write_fact(fact, json);
    }
    json.push('}');
}

fn write_fact(fact: &Fact, json: &mut String) {
    match fact {
        Fact::Number(number) if number.is_finite() => json.push_str(&number.to_string()),
        Fact::Number(_) => json.push_str("null"),
        Fact::Flag(flag) => json.push_str(if *flag { "true" } else { "false" }),
        Fact::Text(text) => write_text(text, json),
        Fact::List(facts) => {
            json.push('[');
            for (at, fact) in facts.iter().enumerate() {
                if at > 0 {
                    json.push(',');
                }
                write_fact(fact, json);
            }
            json.push(']');
        }
        Fact::Group(facts) => write_group(facts, json),
    }
}

fn write_text(text: &str, json: &mut String) {
    json.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => json.extend(['\\', c]),
            c if c.is_control() => json.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => json.push(c),
        }
    }
    json.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_json_escapes_strings_and_writes_nan_as_null() {
        let name = Fact::Text(Arc::from("a\"b\\c\n</script>\u{85}é"));
        let list = Fact::List(vec![Fact::Flag(true), Fact::Number(f64::NAN), Fact::Number(1.5)]);
        let facts = vec![("member", name), ("list", list), ("none", Fact::Group(Vec::new()))];
        let record = LogRecord { level: LogLevel::Info, text: "test", facts };
        let json = r#"{"member":"a\"b\\c\u000a</script>\u0085é","list":[true,null,1.5],"none":{}}"#;
        assert_eq!(record.facts_json(), json);
    }
}
