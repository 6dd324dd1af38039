# The last release, for the scripts that compare the workspace with it. Source it in the root of the repository.

release=00bbb07a
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# A compiler that is newer than the release finds more to deny.
release_rustflags=--cap-lints=allow

require_release() {
  git cat-file -e "$release^{commit}" 2>/dev/null && return
  echo "$0: release $release is not in the git history. Use a full clone, or run: git fetch --unshallow" >&2
  exit 1
}

# Unpacks the source of the release from the git history, and prints its directory.
unpack_release() {
  require_release
  local directory=$target/tmp/release-$release
  rm -rf "$directory" && mkdir -p "$directory" && git archive "$release" | tar -xC "$directory" && echo "$directory"
}
