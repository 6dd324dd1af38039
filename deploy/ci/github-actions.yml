# Rolls an image out to one service. Copy it to .github/workflows/rollout.yml and fill in the five values below and
# the secret SKEP_TOKEN: what this printed on a manager, with the repository of IMAGE:
#   skep token create --role deploy --service web --image registry.example.com/web --failure-logs --expires 90d ci
name: rollout
on:
  workflow_dispatch:
    inputs:
      tag:
        description: Tag of the image
        required: true
permissions:
  contents: read
# A second run waits for the first, and a third cancels the one that waits.
concurrency:
  group: rollout-web
  cancel-in-progress: false
env:
  SERVICE: web
  IMAGE: registry.example.com/web:${{ inputs.tag }}
  # Managers, in the order they are asked.
  SKEP_HOST: tcp://manager-1.example.com,manager-2.example.com,manager-3.example.com
  # Where you keep the client-only binary of a release, and its checksum from SHA256SUMS.
  SKEP_BINARY: https://packages.example.com/skep-client-linux-x86_64
  SKEP_SHA256: CHECKSUM
jobs:
  rollout:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - name: Fetch skep
        run: |
          curl -fsSL --create-dirs -o "$RUNNER_TEMP/skep-bin/skep" "$SKEP_BINARY"
          echo "$SKEP_SHA256  $RUNNER_TEMP/skep-bin/skep" | sha256sum -c -
          chmod +x "$RUNNER_TEMP/skep-bin/skep"
          echo "$RUNNER_TEMP/skep-bin" >>"$GITHUB_PATH"
      - name: Show what would change
        env:
          SKEP_TOKEN: ${{ secrets.SKEP_TOKEN }}
        run: |
          # 0: nothing, 2: something. Else it is refused, or nobody answers.
          skep service update --plan --image "$IMAGE" "$SERVICE" || { code=$?; [ $code -eq 2 ] || exit $code; }
      - name: Roll out
        env:
          SKEP_TOKEN: ${{ secrets.SKEP_TOKEN }}
        run: |
          code=0
          skep service update --image "$IMAGE" --timeout 5m --format lines \
            --reason "$GITHUB_WORKFLOW $GITHUB_RUN_ID" "$SERVICE" || code=$?
          case $code in
            0) echo "::notice::$SERVICE runs $IMAGE" ;;
            10) echo "::error::rolled back: $IMAGE failed, the version before runs" ;;
            11) echo "::error::failed or paused: the lines above give the cause and the next step" ;;
            12) echo "::error::not in time; it goes on: skep rollout status $SERVICE" ;;
            13) echo "::error::no node can take its tasks" ;;
            14) echo "::error::superseded by a later rollout" ;;
            15) echo "::error::refused, nothing was changed" ;;
            16) echo "::error::the cluster does not answer" ;;
            *) echo "::error::skep ended with $code" ;;
          esac
          exit "$code"
