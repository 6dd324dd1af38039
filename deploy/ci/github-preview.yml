# Deploys a stack for each pull request, and removes it when that is closed. Copy it to .github/workflows/preview.yml,
# fill in the values below, and store what this prints on a manager as the secret SKEP_PREVIEW_TOKEN:
#   skep token create --stack 'pr-*' --allow 'host=*.preview.example.com' --expires 90d preview
name: preview
on:
  pull_request:
    types: [opened, reopened, synchronize]
  # Unlike pull_request, this also runs for a pull request with a conflict. It checks out no code.
  pull_request_target:
    types: [closed]
permissions:
  contents: read
concurrency: preview-${{ github.event.number }}
env:
  STACK: pr-${{ github.event.number }}
  SITE: pr-${{ github.event.number }}.preview.example.com
  # Managers, in the order they are asked.
  SKEP_HOST: tcp://manager-1.example.com,manager-2.example.com,manager-3.example.com
  # Where you keep the client-only binary of a release, and its checksum from SHA256SUMS.
  SKEP_BINARY: https://packages.example.com/skep-client-linux-x86_64
  SKEP_SHA256: CHECKSUM
jobs:
  preview:
    # A fork gets no secrets.
    if: github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        if: github.event.action != 'closed'
      - name: Fetch skep
        run: |
          curl -fsSL --create-dirs -o "$RUNNER_TEMP/skep-bin/skep" "$SKEP_BINARY"
          echo "$SKEP_SHA256  $RUNNER_TEMP/skep-bin/skep" | sha256sum -c -
          chmod +x "$RUNNER_TEMP/skep-bin/skep"
          echo "$RUNNER_TEMP/skep-bin" >>"$GITHUB_PATH"
      - name: Deploy
        if: github.event.action != 'closed'
        env:
          SKEP_TOKEN: ${{ secrets.SKEP_PREVIEW_TOKEN }}
        run: exec skep stack deploy --build --prune --timeout 30m "$STACK"
      - name: Remove
        if: github.event.action == 'closed'
        env:
          SKEP_TOKEN: ${{ secrets.SKEP_PREVIEW_TOKEN }}
        run: skep stack rm --volumes "$STACK"
