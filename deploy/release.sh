#!/bin/bash
# Builds the files of a release from a git checkout, for this machine's architecture. It publishes nothing.
set -euo pipefail

usage() {
    cat <<'END'
Usage: deploy/release.sh [--tag TAG] [--binary FILE] [--output DIRECTORY] [archive] [deb] [image]

Builds the named parts, by default all three:
  archive   a tar file with the binary, the deployment files, the manual and the licences
  deb       the Debian package; needs cargo-deb
  image     both container images, and a file for `docker load`; needs Docker

  --tag TAG           Fail unless TAG is "v" plus the version, the checkout is at TAG without changes,
                      and the compiler is the one that Cargo.toml pins.
  --binary FILE       Use this binary instead of compiling one.
  --output DIRECTORY  Write the files and their checksums there. The default is target/artifacts.
END
}

fail() {
    echo "release.sh: $*" >&2
    exit 1
}

# need PROGRAM REMEDY
need() {
    command -v "$1" >/dev/null || fail "$1 is missing: $2"
}

wants() {
    [[ " ${parts[*]} " == *" $1 "* ]]
}

check_tag() {
    [ "$tag" = "v$version" ] || fail "the tag is $tag, but the version in Cargo.toml needs v$version"
    [ "$(git rev-parse --quiet --verify "refs/tags/$tag^{commit}")" = "$head" ] || fail "HEAD does not have the tag $tag"
    [ "$BASALT_COMMIT" = "$head" ] || fail "the checkout has changes: see 'git status'"
}

check_compiler() {
    local pinned
    pinned=$(sed -n 's/^rust = "\(.*\)"/\1/p' Cargo.toml)
    [[ $(rustc --version) == "rustc $pinned "* ]] ||
        fail "a release needs Rust $pinned, not $(rustc --version): set RUSTUP_TOOLCHAIN=$pinned"
}

check_tools() {
    if wants archive || wants deb; then
        need cargo "install Rust"
        [ -n "$binary" ] || need cc "install a C compiler"
        [ -n "$binary" ] || [ -z "$tag" ] || check_compiler
    fi
    if wants deb; then
        cargo deb --version >/dev/null 2>&1 || fail "cargo-deb is missing: run 'cargo install --locked cargo-deb'"
        need dpkg-shlibdeps "install dpkg-dev"
    fi
    if wants image; then
        need docker "install Docker, or name only the other parts"
        docker info >/dev/null 2>&1 || fail "Docker's engine does not answer: start it, or name only the other parts"
    fi
}

# check_version COMMAND...: the command must run Basalt in this version and, with a tag, from this commit.
check_version() {
    local line expected="Basalt server v=$version ${tag:+sha=${head:0:8}:0 }"
    line=$("$@" --version) || fail "cannot run $*"
    [[ $line == "$expected"* ]] || fail "$* reports '$line', not '$expected...'"
}

# Leaves the binary where `cargo deb --no-build` expects it in the target folder $work.
stage_binary() {
    local target=${CARGO_TARGET_DIR:-target}
    [ -n "$binary" ] || CARGO_PROFILE_DIST_STRIP=debuginfo cargo build --locked --profile dist --target-dir "$target"
    install -D "${binary:-$target/dist/basalt}" "$work/release/basalt"
    check_version "$work/release/basalt"
}

# Copies only tracked files, because deploy/ may also hold generated passwords.
copy_tracked() {
    local folder=$1
    shift
    git ls-files -z -- "$@" | xargs -0 cp --parents --target-directory "$folder"
}

# Moves the finished file $1 from $work to the output, with its checksum.
deliver() {
    (cd "$work" && sha256sum "$1" >"$1.sha256" && mv "$1" "$1.sha256" "$output")
    echo "$output/$1"
}

build_archive() {
    install -D "$work/release/basalt" "$work/$name/basalt"
    copy_tracked "$work/$name" LICENSE deploy '*.md' bench/figures.svg
    deploy/notices.sh "$work/$name"
    tar --create --directory "$work" --sort=name --owner=0 --group=0 --numeric-owner --mode=u+w,go=rX \
        --mtime="@$(git log -1 --format=%ct)" "$name" | gzip --no-name >"$work/$name.tar.gz"
    deliver "$name.tar.gz"
}

build_deb() {
    local file
    file=basalt_$version-1_$(dpkg --print-architecture).deb
    CARGO_TARGET_DIR=$work deploy/debian/build.sh --no-build --output "$work/$file" >&2
    deliver "$file"
}

# Without --binary, Docker compiles its own, because this machine's glibc may be newer than the image's.
build_image() {
    local context=$work/context
    local options=(--file "$context/deploy/container/Dockerfile" --build-arg "BASALT_COMMIT=$BASALT_COMMIT")
    mkdir "$context"
    copy_tracked "$context" .
    if [ -n "$binary" ]; then
        install -D "$binary" "$context/prebuilt/basalt"
        options+=(--build-arg BINARY=prebuilt/basalt)
    fi
    docker build "${options[@]}" --tag "basalt:$version" "$context" >&2
    docker build "${options[@]}" --tag "basalt:$version-redis" --target redis-compatible "$context" >&2
    check_version docker run --rm "basalt:$version"
    check_version docker run --rm "basalt:$version-redis" redis-server
    docker save "basalt:$version" "basalt:$version-redis" | gzip --no-name >"$work/$name-images.tar.gz"
    deliver "$name-images.tar.gz"
}

root=$(realpath "$(dirname "$0")/..")
output=$root/target/artifacts
tag=
binary=
parts=()
while [ $# -gt 0 ]; do
    case $1 in
    --tag | --binary | --output)
        [ -n "${2-}" ] || fail "$1 needs a value"
        case $1 in
        --tag) tag=$2 ;;
        --binary) binary=$(realpath -m "$2") ;;
        --output) output=$(realpath -m "$2") ;;
        esac
        shift
        ;;
    archive | deb | image) parts+=("$1") ;;
    -h | --help) usage && exit ;;
    *) usage >&2 && exit 2 ;;
    esac
    shift
done
[ ${#parts[@]} -gt 0 ] || parts=(archive deb image)

cd "$root"
need git "install it"
[ -e .git ] || fail "$root is not a git checkout"
version=$(sed -n '/^version = /{s/.*"\(.*\)"/\1/p; q}' Cargo.toml)
name=basalt-$version-linux-$(uname -m)
head=$(git rev-parse HEAD)
changes=$(git status --porcelain)
# A new value also makes Cargo replace a binary that names an earlier commit.
export BASALT_COMMIT=$head${changes:+-dirty}

[ -z "$tag" ] || check_tag
[ -z "$binary" ] || check_version "$binary"
check_tools

mkdir -p "$output"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if wants archive || wants deb; then stage_binary; fi
if wants archive; then build_archive; fi
if wants deb; then build_deb; fi
if wants image; then build_image; fi
