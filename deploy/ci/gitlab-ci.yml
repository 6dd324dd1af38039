# Rolls the image of a commit out to one service. Include it in .gitlab-ci.yml, fill in the variables, and set
# SKEP_TOKEN as a protected and masked variable: what this printed on a manager, with the repository of IMAGE:
#   skep token create --role deploy --service web --image registry.example.com/web --failure-logs --expires 90d ci
rollout:
  stage: deploy
  image: alpine:3
  timeout: 15m
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  # One job at a time, but in no fixed order: the first step of the script keeps an older pipeline from deploying last.
  resource_group: web
  # With an environment, GitLab's "Prevent outdated deployment jobs" applies as well.
  environment: production
  variables:
    SERVICE: web
    IMAGE: $CI_REGISTRY_IMAGE:$CI_COMMIT_SHORT_SHA
    # Managers, in the order they are asked.
    SKEP_HOST: tcp://manager-1.example.com,manager-2.example.com,manager-3.example.com
    # Where you keep the client-only binary of a release, and its checksum from SHA256SUMS.
    SKEP_BINARY: https://packages.example.com/skep-client-linux-x86_64
    SKEP_SHA256: CHECKSUM
  before_script:
    - apk add --no-cache curl git
    - curl -fsSL --create-dirs -o skep-bin/skep "$SKEP_BINARY"
    - echo "$SKEP_SHA256  skep-bin/skep" | sha256sum -c -
    - chmod +x skep-bin/skep && export PATH="$PWD/skep-bin:$PATH"
  script:
    - |
      if [ -n "$CI_COMMIT_BRANCH" ]; then
        newest=$(git ls-remote --exit-code "$CI_REPOSITORY_URL" "refs/heads/$CI_COMMIT_BRANCH")
        case $newest in
          "$CI_COMMIT_SHA"*) ;;
          *) echo "superseded: $CI_COMMIT_BRANCH has a newer commit, whose pipeline deploys"; exit 14 ;;
        esac
      fi
    # 0: nothing would change, 2: something. Else it is refused, or nobody answers.
    - skep service update --plan --image "$IMAGE" "$SERVICE" || { code=$?; [ $code -eq 2 ] || exit $code; }
    - |
      code=0
      skep service update --image "$IMAGE" --timeout 5m --format lines \
        --reason "job $CI_JOB_ID" "$SERVICE" || code=$?
      case $code in
        0) echo "$SERVICE runs $IMAGE" ;;
        10) echo "rolled back: $IMAGE failed, the version before runs" ;;
        11) echo "failed or paused: the lines above give the cause and the next step" ;;
        12) echo "not in time; it goes on: skep rollout status $SERVICE" ;;
        13) echo "no node can take its tasks" ;;
        14) echo "superseded by a later rollout" ;;
        15) echo "refused, nothing was changed" ;;
        16) echo "the cluster does not answer" ;;
        *) echo "skep ended with $code" ;;
      esac
      exit "$code"
