//! Debian packages for tests: downloaded once into a cache and unpacked, never installed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;

use crate::images::OciImage;

/// Debian 12. The tests name its paths and versions, such as `/bin/busybox` and PostgreSQL 15, whatever the machine runs.
const SUITE: &str = "bookworm";
/// What a test that misses a package ends with.
const HELP: &str = "this test needs packages of Debian: run it on Debian with access to its mirrors, or install apt and \
                    debian-archive-keyring, and set DEBIAN_MIRROR to the URL of a mirror";
/// Mirrors drop what was replaced, so older lists may name what is gone.
const LISTS_LAST: Duration = Duration::from_secs(6 * 3600);
/// In a cache, it replaces the machine's sources.
const SOURCES: &str = "sources.list";
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Where packages are kept and unpacked: below the build directory, which labs see as we do.
pub fn cache() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    let target = target.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"));
    let cache = target.join("debian");
    fs::create_dir_all(&cache).expect("a directory for packages");
    cache.canonicalize().expect("the directory of packages")
}

/// The named packages of the pinned release and the libraries that they need, unpacked into one directory: the root of an
/// image. Made once for each set; other packages that they depend on are to be named.
///
/// # Panics
/// When they cannot be had, with the sentence that helps.
pub fn tree(packages: &[&str]) -> PathBuf {
    cached_tree(Some(SUITE), "tree", packages, &|cache| {
        with_libraries(cache, packages)
    })
}

/// Like [`tree`], for programs that run outside a container. It lacks the C library, which has to match the machine's loader.
///
/// # Panics
/// As [`tree`].
pub fn tools(packages: &[&str]) -> PathBuf {
    cached_tree(Some(SUITE), "tools", packages, &|cache| {
        let mut all = with_libraries(cache, packages);
        all.remove("libc6");
        all
    })
}

/// Like [`tree`], from the machine's own release: for packages that are laid over its `/usr`.
///
/// # Panics
/// As [`tree`].
pub fn host_tree(packages: &[&str]) -> PathBuf {
    cached_tree(None, "tree", packages, &|cache| {
        with_libraries(cache, packages)
    })
}

/// The named packages of another Debian release, without their libraries, unpacked into one directory.
///
/// # Panics
/// As [`tree`].
pub fn tree_from(suite: &str, packages: &[&str]) -> PathBuf {
    cached_tree(Some(suite), "only", packages, &|_| {
        packages.iter().map(ToString::to_string).collect()
    })
}

/// Unpacks the packages that `select` returns for a cache, unless that was done. Without a suite, the machine's sources apply.
fn cached_tree(
    suite: Option<&str>,
    kind: &str,
    packages: &[&str],
    select: &dyn Fn(&Path) -> BTreeSet<String>,
) -> PathBuf {
    let own = suite.map_or_else(cache, |suite| cache().join(suite));
    let tree = own.join(format!("{kind}-{}", packages.join("+")));
    // A tree appears by a rename, so a test whose tree exists need not wait for the download of another.
    if tree.exists() {
        return tree;
    }
    let lock = fs::File::create(cache().join("lock")).expect("a lock file");
    let _guard = Flock::lock(lock, FlockArg::LockExclusive).expect("the packages' lock");
    if tree.exists() {
        return tree;
    }

    if let Some(suite) = suite {
        let source = format!("deb [signed-by={KEYRING}] {} {suite} main\n", mirror());
        fs::create_dir_all(&own).expect("a directory for packages");
        // Writing it again would make apt parse the lists again.
        if !fs::read_to_string(own.join(SOURCES)).is_ok_and(|known| known == source) {
            fs::write(own.join(SOURCES), source).expect("a list of sources");
        }
    }
    list(&own);
    unpack(&own, &select(&own), &tree);
    tree
}

/// The URL in `DEBIAN_MIRROR`, or else that of the machine's own mirror.
fn mirror() -> String {
    if let Ok(mirror) = std::env::var("DEBIAN_MIRROR") {
        return mirror;
    }
    list(&cache());
    let query = ["indextargets", "--format", "$(REPO_URI)", "Label: Debian"];
    let mirrors = run(apt(&cache(), "apt-get").args(query));
    mirrors.lines().next().expect(HELP).to_owned()
}

fn unpack(cache: &Path, packages: &BTreeSet<String>, tree: &Path) {
    let fresh = tempfile::tempdir_in(cache).expect("a directory to unpack in");
    for archive in download(cache, packages) {
        run(Command::new("dpkg-deb")
            .arg("-x")
            .arg(&archive)
            .arg(fresh.path()));
    }
    // No test reads these, and each node of a lab would hash and unpack them.
    for unused in ["usr/share/locale", "usr/lib/postgresql/15/lib/bitcode"] {
        let _ = fs::remove_dir_all(fresh.path().join(unused));
    }
    fs::rename(fresh.keep(), tree).expect("a name for what was unpacked");
}

/// A directory with one program of a package of conda-forge.
///
/// # Panics
/// When micromamba is missing or fails.
pub fn conda(package: &str, program: &str) -> PathBuf {
    let tree = cache().join(format!("conda-{package}"));
    if !tree.join(program).exists() {
        let place = tempfile::tempdir_in(cache()).expect("a directory to install in");
        let prefix = place.path().join("prefix");
        let mut create = Command::new("micromamba");
        create.args(["create", "-q", "-y", "-c", "conda-forge", package, "-p"]);
        let status = create.arg(&prefix).status();
        assert!(status.expect("this test needs micromamba").success());
        fs::create_dir_all(&tree).expect("a directory for the program");
        // Another test may be installing the same program.
        let copy = place.path().join("new");
        fs::copy(prefix.join("bin").join(program), &copy).expect("the program");
        fs::rename(copy, tree.join(program)).expect("a name for the program");
    }
    tree
}

/// An archive of one image, as `image load` takes it: the files of `tree`, run as `config` says (the object
/// `config` of an image's configuration, such as `{"Cmd": […]}`).
///
/// # Panics
/// When the tree cannot be read.
pub fn image(name: &str, tree: &Path, config: Value) -> Vec<u8> {
    OciImage::new(vec![layer(tree)], config).archive(name)
}

/// The files of a tree as a layer: owned by root, whatever they are here.
///
/// # Panics
/// When the tree cannot be read.
pub fn layer(tree: &Path) -> Vec<u8> {
    let mut tar = Command::new("tar");
    tar.args([
        "--numeric-owner",
        "--owner=0",
        "--group=0",
        "--sort=name",
        "-C",
    ]);
    let output = tar
        .arg(tree)
        .args(["-cf", "-", "."])
        .output()
        .expect("tar runs");
    assert!(
        output.status.success(),
        "tar: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// A program of apt that knows neither the machine's lists, which may be old, nor what is installed on it: a package that
/// is there in a newer version than its lists know could not be had.
fn apt(cache: &Path, program: &str) -> Command {
    let own = cache.join("apt");
    fs::create_dir_all(own.join("partial")).expect("a directory for lists");
    let own = own.display();
    let mut command = Command::new(program);
    for option in [
        format!("Dir::State={own}"),
        format!("Dir::Cache={own}"),
        "Dir::State::status=/dev/null".to_owned(),
        // Container images turn these off, and each call would then parse the lists again.
        "Dir::Cache::pkgcache=pkgcache.bin".to_owned(),
        "Dir::Cache::srcpkgcache=srcpkgcache.bin".to_owned(),
    ] {
        command.args(["-o", &option]);
    }
    let sources = cache.join(SOURCES);
    if sources.exists() {
        command.args(["-o", &format!("Dir::Etc::sourcelist={}", sources.display())]);
        command.args(["-o", "Dir::Etc::sourceparts=/dev/null"]);
    }
    command
}

/// Fetches the lists of packages where there are none, or old ones.
fn list(cache: &Path) {
    let stamp = cache.join("apt/listed");
    let listed = fs::metadata(&stamp).and_then(|it| it.modified());
    let age = listed.ok().and_then(|at| at.elapsed().ok());
    if age.is_none_or(|age| age > LISTS_LAST) {
        run(apt(cache, "apt-get").args(["-qq", "update"]));
        fs::write(&stamp, "").expect("a time stamp");
    }
}

/// The packages and all libraries below them. Not those that only Perl and a compiler at run time are for.
fn with_libraries(cache: &Path, packages: &[&str]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut fresh: BTreeSet<String> = packages.iter().map(|name| (*name).to_owned()).collect();
    while !fresh.is_empty() {
        let mut ask = apt(cache, "apt-cache");
        ask.args(["depends", "--important"]).args(&fresh);
        let text = run(&mut ask);
        found.append(&mut fresh);
        // Behind a bar stands a choice; what is in angle brackets is no package.
        let lines = text.lines().map(|line| line.trim_start_matches([' ', '|']));
        let names = lines.filter_map(|line| {
            line.strip_prefix("Depends: ")
                .or_else(|| line.strip_prefix("PreDepends: "))
        });
        let needed = names.filter(|name| library(name) && !found.contains(*name));
        fresh.extend(needed.map(str::to_owned));
    }
    found
}

fn library(name: &str) -> bool {
    let left_out =
        name.ends_with("-perl") || name.starts_with("libperl") || name.starts_with("libllvm");
    (name.starts_with("lib") || name.starts_with("zlib")) && !left_out
}

/// Returns the archives of the packages, after downloading those that the cache lacks.
fn download(cache: &Path, packages: &BTreeSet<String>) -> Vec<PathBuf> {
    let find = |package: &str| {
        let prefix = format!("{package}_");
        let entries = fs::read_dir(cache).expect("the cache");
        let mut names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let name = names.find(|name| name.starts_with(&prefix) && name.ends_with(".deb"))?;
        Some(cache.join(name))
    };
    let missing: Vec<&String> = packages.iter().filter(|it| find(it).is_none()).collect();
    if !missing.is_empty() {
        run(apt(cache, "apt-get")
            .current_dir(cache)
            .args(["download", "-qq"])
            .args(missing));
    }
    let archive = |package: &String| {
        find(package).unwrap_or_else(|| panic!("apt-get download {package} left nothing; {HELP}"))
    };
    packages.iter().map(archive).collect()
}

fn run(command: &mut Command) -> String {
    let output = match command.output() {
        Ok(output) => output,
        Err(error) => panic!("{command:?}: {error}; {HELP}"),
    };
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {text}; {HELP}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
