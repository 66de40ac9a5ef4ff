//! Expands `proc-title-template`: `{variable}` is substituted, and `{{` is a literal brace.

/// The variables that a process title may name.
pub(crate) const VARIABLES: [&str; 7] =
    ["title", "listen-addr", "server-mode", "port", "tls-port", "unixsocket", "config-file"];

/// Replaces each variable in `template` with the result of `value`. Returns `None` if the template is malformed or
/// `value` does not know a variable.
pub(crate) fn expand(template: &str, value: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('{') {
        text.push_str(before);
        if let Some(after) = after.strip_prefix('{') {
            text.push('{');
            rest = after;
            continue;
        }
        let (name, after) = after.split_once('}')?;
        text.push_str(&value(name)?);
        rest = after;
    }
    text.push_str(rest);
    Some(text)
}

/// Returns whether `template` is well formed and uses only known variables.
pub(crate) fn is_valid(template: &str) -> bool {
    expand(template, |name| VARIABLES.contains(&name).then(String::new)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_variables_and_braces() {
        let value = |name: &str| (name == "port").then(|| "6379".to_owned());
        assert_eq!(expand("a {port} {{b", value).as_deref(), Some("a 6379 {b"));
        assert_eq!(expand("{host}", value), None);
        assert_eq!(expand("{port", value), None);
        assert!(is_valid("{title} {listen-addr} {server-mode}") && is_valid("{{}}") && !is_valid("{x}"));
    }
}
