//! Generates `deploy/basalt.conf`: an editable configuration file with the description and default of every directive.

use super::table::{self, Change, Directive, Feature};

/// The maximum width of a comment line.
const MAX_COLUMNS: usize = 120;

const FILE_HEADER: &str = "\
# The configuration of a Basalt node.
#
#     basalt /etc/basalt/basalt.conf
#
# Each directive is commented out and shows its default. To change one, remove the '#' and edit the value.
# Sizes may have a unit: 1k = 1000, 1kb = 1024, likewise m, mb, g, gb.
# CONFIG SET changes most directives at run time, and CONFIG REWRITE saves the changes to this file.
";

/// Returns the file's text: all directives grouped by feature, then the directives accepted only for redis.conf
/// compatibility.
pub fn file() -> String {
    let mut text = FILE_HEADER.to_owned();
    for feature in Feature::ALL {
        let directives: Vec<&Directive> =
            directives_of(feature).filter(|directive| directive.is_documented_in_full()).collect();
        if directives.is_empty() {
            continue;
        }
        text.push_str(&format!("\n\n######## {}\n", feature.title()));
        directives.into_iter().for_each(|directive| append_directive(&mut text, directive));
    }
    text.push_str("\n\n######## Unsupported features\n\n");
    text.push_str("# Only the default value of these is accepted. Any other value needs the feature named here.\n\n");
    for directive in Feature::ALL.into_iter().flat_map(directives_of).filter(|directive| directive.is_absent()) {
        append_wrapped_comment(&mut text, &format!("{}: {}.", all_names(directive), directive.doc));
    }
    text.push_str("\n\n######## Accepted without effect\n\n");
    text.push_str("# Any valid value of these is accepted. The log warns about a value other than the default.\n\n");
    for directive in Feature::ALL.into_iter().flat_map(directives_of).filter(|directive| directive.has_no_effect()) {
        let default = if directive.default.is_empty() { "empty" } else { directive.default };
        append_wrapped_comment(&mut text, &format!("{} (default {default}). {}", all_names(directive), directive.doc));
    }
    text
}

fn directives_of(feature: Feature) -> impl Iterator<Item = &'static Directive> {
    table::all().filter(move |directive| directive.feature == feature)
}

impl Directive {
    fn is_documented_in_full(&self) -> bool {
        !self.is_absent() && !self.has_no_effect()
    }
}

/// Returns the name followed by the aliases.
fn all_names(directive: &Directive) -> String {
    directive.names().collect::<Vec<_>>().join(", ")
}

/// Appends a directive's description, its allowed values, and a commented-out line with its default.
fn append_directive(text: &mut String, directive: &Directive) {
    text.push('\n');
    if !directive.has_value() {
        return append_wrapped_comment(text, &format!("{}: {}", directive.kind.allowed(), directive.doc));
    }
    let change = match directive.change {
        Change::Runtime => "",
        Change::Protected => " CONFIG SET can change it only if enable-protected-configs allows it.",
        Change::Start => " Cannot be changed by CONFIG SET.",
    };
    let aliases: Vec<&str> = directive.names().skip(1).collect();
    let aliases = if aliases.is_empty() { String::new() } else { format!(" Alias: {}.", aliases.join(", ")) };
    append_wrapped_comment(
        text,
        &format!("{} Allowed values: {}.{change}{aliases}", directive.doc, directive.kind.allowed()),
    );
    let default = if directive.default.is_empty() { "\"\"" } else { directive.default };
    text.push_str(&format!("#{} {default}\n", directive.name));
}

/// Appends `words` as a comment, wrapped at `MAX_COLUMNS`.
fn append_wrapped_comment(text: &mut String, words: &str) {
    let mut column = 0;
    for word in words.split(' ') {
        if column == 0 || column + 1 + word.len() > MAX_COLUMNS {
            text.push_str(if column == 0 { "#" } else { "\n#" });
            column = 1;
        }
        text.push(' ');
        text.push_str(word);
        column += 1 + word.len();
    }
    text.push('\n');
}
