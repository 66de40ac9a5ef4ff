//! The deployment files name the package's version, and the build script finds the right commit.

#[path = "../common/skip.rs"]
#[allow(dead_code)] // only partly used
mod skip;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::layers::is_test;
use super::{read, root, sources};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const BUILD_SCRIPT: &str = "src/base/version/build.rs";
const UNKNOWN: &str = "00000000:0";

fn files_in(folder: &str) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(root().join(folder)).expect("a folder");
    entries.map(|entry| entry.expect("an entry").path()).filter(|path| path.is_file())
}

#[test]
fn the_chart_and_the_manuals_name_the_version() {
    let chart = read("deploy/helm/basalt/Chart.yaml");
    assert!(chart.contains(&format!("\nversion: {VERSION}\nappVersion: \"{VERSION}\"\n")), "{chart}");
    assert!(read("deploy/manual/upgrade.md").contains(&format!("Basalt {VERSION}")), "upgrade.md lacks {VERSION}");
    for page in files_in("deploy/man") {
        assert!(read(&page).contains(&format!(" \"Basalt {VERSION}\"\n")), "{} lacks {VERSION}", page.display());
    }
}

#[test]
fn every_image_tag_is_the_version() {
    let mut checked = 0;
    for path in ["deploy/container", "deploy/helm", "deploy/kubernetes", "tests/deploy"].into_iter().flat_map(files_in)
    {
        for rest in read(&path).split("basalt:").skip(1) {
            let tag = rest.split(|c: char| !c.is_ascii_digit() && c != '.').next().unwrap_or_default();
            // A number without a dot is a port.
            if tag.contains('.') {
                assert!(rest.starts_with(VERSION), "{} names basalt:{tag}, not {VERSION}", path.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 5, "the tags are found");
}

#[test]
fn the_build_script_watches_every_included_file() {
    let script = read(BUILD_SCRIPT);
    let watched = script.lines().find(|line| line.starts_with("const SOURCE_EXTENSIONS")).expect("the extensions");
    let mut files = sources();
    files.retain(|path| !is_test(path.strip_prefix(root()).expect("below the root")));
    for path in files {
        let text = read(&path);
        let code = text.split("mod tests {").next().unwrap_or_default();
        for rest in ["include_str!(", "include_bytes!("].into_iter().flat_map(|call| code.split(call).skip(1)) {
            let file = rest.split('"').nth(1).expect("a path");
            let extension = file.rsplit('.').next().unwrap_or_default();
            let is_watched = !file.contains("..") && watched.contains(&format!("\"{extension}\""));
            assert!(is_watched, "{} includes {file}, which {BUILD_SCRIPT} does not watch", path.display());
        }
    }
}

/// A tiny crate that has Basalt's build script and prints its commit.
struct Toy(PathBuf);

impl Toy {
    fn create(folder: PathBuf) -> Toy {
        let toy = Toy(folder);
        fs::create_dir_all(toy.0.join("src/part")).expect("a folder");
        toy.write("Cargo.toml", "[package]\nname = 'toy'\nversion = '1.0.0'\nedition = '2024'\n");
        toy.write(".gitignore", "/target\n");
        toy.write("build.rs", &read(BUILD_SCRIPT));
        let main = r#"mod part; fn main() { print!("{}:{}", env!("BASALT_GIT_SHA1"), env!("BASALT_GIT_DIRTY")) }"#;
        toy.write("src/main.rs", main);
        toy.write("src/part/mod.rs", "\n#[cfg(test)]\nmod checks;\n");
        toy.write("src/part/checks.rs", "");
        toy.write("src/README.md", "");
        toy.shell(r#""$CARGO" generate-lockfile"#);
        toy
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.join(file), text).expect("a file is written");
    }

    fn shell(&self, line: &str) -> String {
        let mut command = Command::new("sh");
        // The caller's variables could name another repository, commit or target folder.
        let kept = ["PATH", "HOME", "CARGO_HOME", "RUSTC", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
        command.env_clear().envs(kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs([("CARGO", env!("CARGO")), ("CARGO_TARGET_DIR", "target"), ("GIT_CONFIG_GLOBAL", "/dev/null")]);
        let output = command.args(["-ec", line]).current_dir(&self.0).output().expect("a shell");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Commits all files, and returns the short hash.
    fn commit(&self) -> String {
        self.shell("git init; git add .; git -c user.name=test -c user.email=test@basalt.invalid commit -m change");
        self.shell("git rev-parse HEAD")[..8].to_owned()
    }

    fn run(&self) -> String {
        self.shell(r#""$CARGO" run"#)
    }
}

impl Drop for Toy {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn the_build_script_finds_the_commit_of_the_sources() {
    if Command::new("git").arg("--version").output().is_err() {
        return skip::skip("needs git");
    }
    let checkout = Toy::create(std::env::temp_dir().join(format!("basalt-test-{}-toy", std::process::id())));
    let first = checkout.commit();
    assert_eq!(checkout.run(), format!("{first}:0"));
    checkout.write("src/README.md", "changed");
    checkout.write("src/part/checks.rs", "// changed");
    let second = checkout.commit();
    assert_eq!(checkout.run(), format!("{first}:0"), "documents, tests and HEAD cause no build");

    checkout.shell(r#""$CARGO" package --offline --no-verify; tar -xf target/package/toy-1.0.0.crate"#);
    checkout.write("src/part/mod.rs", "// changed");
    assert_eq!(checkout.run(), format!("{second}:1"));
    checkout.commit();

    let package = Toy(checkout.0.join("toy-1.0.0"));
    assert_eq!(package.run(), format!("{second}:0"));
    package.write("src/part/mod.rs", "// changed");
    assert_eq!(package.run(), format!("{second}:1"));

    package.shell("rm .cargo_vcs_info.json");
    for (value, expected) in [("0123456789ab", "01234567:0"), ("0123456789ab-dirty", "01234567:1"), ("main", UNKNOWN)] {
        assert_eq!(package.shell(&format!(r#"BASALT_COMMIT={value} "$CARGO" run"#)), expected);
    }
    assert_eq!(package.run(), UNKNOWN, "the enclosing repository does not count");
}
