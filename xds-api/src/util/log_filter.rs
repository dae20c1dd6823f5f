//! Log filters, as the controller and the proxy accept them.
//!
//! `tracing` reads every word that is not one of its levels as the name of a module, and then logs
//! only that module. Unchecked, `warning` or a typing error would turn logging off.

/// The longest filter, in bytes: enough for hundreds of directives. The admission webhook parses
/// filters for any caller, and a parsed filter takes many times the memory of its text.
const MAX_BYTES: usize = 4_096;

/// Each level of `tracing`, with its other spellings: its number, and the names that syslog and
/// other logging libraries use.
const LEVELS: [(&str, &[&str]); 6] = [
    ("off", &["0", "none"]),
    ("error", &["1", "err", "critical", "crit", "fatal"]),
    ("warn", &["2", "warning"]),
    ("info", &["3", "information", "informational", "notice"]),
    ("debug", &["4"]),
    ("trace", &["5"]),
];

const ADVICE: &str = "use `off`, `error`, `warn`, `info`, `debug` or `trace`, or a filter such as \
                      `info,maille_proxy::xds=debug`";

/// The reason why a text is not a log filter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogFilterError {
    /// The text has no directive.
    #[error("the log level is empty; {ADVICE}")]
    Empty,
    /// The text exceeds the size limit.
    #[error("the log filter is longer than {MAX_BYTES} bytes; {ADVICE}")]
    TooLong,
    /// A word in the position of a level is not a level.
    #[error("`{0}` is not a log level; {ADVICE}")]
    Level(String),
    /// A word in the position of a module is not a module path.
    #[error("`{0}` is not a module path; {ADVICE}")]
    Module(String),
}

/// Validates a level or a comma-separated filter, and returns it with the level names of `tracing`.
///
/// The syntax of span filters (`[span{field}]`) is left to `tracing`.
///
/// # Errors
/// The text is empty or too long, or has a word that is neither a level nor a module path.
pub fn normalize(filter: &str) -> Result<String, LogFilterError> {
    if filter.len() > MAX_BYTES {
        return Err(LogFilterError::TooLong);
    }
    let directives = filter.split(',').map(str::trim);
    let directives: Vec<&str> = directives
        .filter(|directive| !directive.is_empty())
        .collect();
    if directives.is_empty() {
        return Err(LogFilterError::Empty);
    }
    let has_default = directives
        .iter()
        .any(|directive| level(directive).is_some());
    let normalized: Result<Vec<_>, _> = directives
        .iter()
        .map(|directive| normalize_directive(directive, has_default))
        .collect();
    Ok(normalized?.join(","))
}

fn normalize_directive(directive: &str, has_default: bool) -> Result<String, LogFilterError> {
    if let Some(level) = level(directive) {
        return Ok(level.to_owned());
    }
    // An `=` inside the brackets of a span filter belongs to a field.
    let with_level = directive.rsplit_once('=');
    if let Some((selector, word)) = with_level.filter(|(_, word)| !word.contains(']')) {
        check_selector(selector)?;
        let level = level(word).ok_or_else(|| LogFilterError::Level(word.to_owned()))?;
        return Ok(format!("{selector}={level}"));
    }
    // A module without a level logs everything. In a filter with no default level, a plain word is
    // far more likely a misspelled level, and would turn all other logging off.
    let is_selector = directive.starts_with("maille") || directive.contains([':', '[']);
    if !has_default && !is_selector {
        return Err(LogFilterError::Level(directive.to_owned()));
    }
    check_selector(directive)?;
    Ok(directive.to_owned())
}

/// Checks the module path of `module` or `module[span]`. Only the second form may omit it.
fn check_selector(selector: &str) -> Result<(), LogFilterError> {
    let module = selector.split('[').next().unwrap_or_default();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    let mut segments = module.split("::");
    if selector.is_empty() || !segments.all(|segment| segment.chars().all(is_allowed)) {
        return Err(LogFilterError::Module(selector.to_owned()));
    }
    Ok(())
}

fn level(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let mut levels = LEVELS.into_iter();
    let found = levels.find(|(name, aliases)| *name == word || aliases.contains(&word.as_str()));
    found.map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_become_the_levels_of_tracing() {
        for (input, expected) in [
            ("warning", "warn"),
            ("WARNING", "warn"),
            ("Information", "info"),
            ("critical", "error"),
            ("none", "off"),
            ("4", "debug"),
            (" warning , hyper=Err,", "warn,hyper=error"),
            ("[call{path=/a}]=warning", "[call{path=/a}]=warn"),
        ] {
            assert_eq!(normalize(input).as_deref(), Ok(expected), "{input}");
        }
    }

    #[test]
    fn valid_filters_are_unchanged() {
        for filter in [
            "info,maille_proxy::xds=debug",
            "warn,linkerd=info",
            "hyper=debug",
            "info,hyper",
            "maille_proxy",
            "hyper::client",
            "maille_proxy[call{path=/a}]",
        ] {
            assert_eq!(normalize(filter).as_deref(), Ok(filter));
        }
    }

    #[test]
    fn anything_else_is_rejected() {
        let level = |word: &str| LogFilterError::Level(word.to_owned());
        let module = |word: &str| LogFilterError::Module(word.to_owned());
        for (input, expected) in [
            ("inof", level("inof")),
            ("verbose", level("verbose")),
            ("true", level("true")),
            ("info debug", level("info debug")),
            ("wran,hyper=debug", level("wran")),
            ("info,hyper=loud", level("loud")),
            ("level:info", module("level:info")),
            ("info;hyper=debug", module("info;hyper")),
            ("info,=debug", module("")),
            ("info, é=debug", module("é")),
            ("", LogFilterError::Empty),
            (" , ", LogFilterError::Empty),
            (&"info,".repeat(MAX_BYTES), LogFilterError::TooLong),
        ] {
            assert_eq!(normalize(input), Err(expected), "{input}");
        }
    }
}
