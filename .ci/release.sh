# The releases, for the scripts that compare the workspace with them. Source it in the root of the repository.

# The last release.
release=d12057bd
# The releases before it whose Rust API the workspace keeps.
earlier_releases=(8efa3663 f2da1717)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

require_releases() {
  local commit
  for commit in "${earlier_releases[@]}" "$release"; do
    git cat-file -e "$commit^{commit}" 2>/dev/null && continue
    echo "$0: release $commit is not in the git history. Use a full clone, or run: git fetch --unshallow" >&2
    exit 1
  done
}

# Unpacks the source of the release $1 from the git history, and prints its directory.
unpack_release() {
  require_releases
  local directory=$target/tmp/release-$1
  rm -rf "$directory" && mkdir -p "$directory" && git archive "$1" | tar -xC "$directory" && echo "$directory"
}
