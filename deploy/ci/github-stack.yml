# Builds and deploys compose.yaml as one release. Copy it to .github/workflows/deploy.yml, fill in the values below, and
# store what this prints on a manager as the secret SKEP_TOKEN:
#   skep token create --stack shop --allow host=shop.example.com --expires 90d ci
name: deploy
on:
  push:
    branches: [main]
permissions:
  contents: read
# One run at a time. GitHub promises no order, and an old run can be repeated, so the job checks its commit.
concurrency: deploy
env:
  STACK: shop
  SITE: shop.example.com
  # Managers, in the order they are asked.
  SKEP_HOST: tcp://manager-1.example.com,manager-2.example.com,manager-3.example.com
  # Where you keep the client-only binary of a release, and its checksum from SHA256SUMS.
  SKEP_BINARY: https://packages.example.com/skep-client-linux-x86_64
  SKEP_SHA256: CHECKSUM
jobs:
  deploy:
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
      - name: Fetch skep
        run: |
          curl -fsSL --create-dirs -o "$RUNNER_TEMP/skep-bin/skep" "$SKEP_BINARY"
          echo "$SKEP_SHA256  $RUNNER_TEMP/skep-bin/skep" | sha256sum -c -
          chmod +x "$RUNNER_TEMP/skep-bin/skep"
          echo "$RUNNER_TEMP/skep-bin" >>"$GITHUB_PATH"
      - name: Check that this commit is the newest
        run: |
          if [ -n "$GITHUB_REF_NAME" ]; then
            newest=$(git ls-remote --exit-code origin "$GITHUB_REF")
            case $newest in
              "$GITHUB_SHA"*) ;;
              *) echo "superseded: $GITHUB_REF_NAME has a newer commit, whose run deploys"; exit 14 ;;
            esac
          fi
      - name: Deploy
        env:
          SKEP_TOKEN: ${{ secrets.SKEP_TOKEN }}
        # With exec, skep gets the signal of a cancelled job, and gives its turn up at once.
        run: exec skep stack deploy --build --prune --timeout 30m --reason "run $GITHUB_RUN_ID" "$STACK"
