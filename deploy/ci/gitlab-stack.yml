# Builds and deploys compose.yaml as one release, and a preview stack for each merge request. Include it in .gitlab-ci.yml,
# and fill in the variables. Set the masked variable SKEP_TOKEN to what these print on a manager: the first protected and
# for the environment production, the second for preview/*.
#   skep token create --stack shop --allow host=shop.example.com --expires 90d ci
#   skep token create --stack 'pr-*' --allow 'host=*.preview.example.com' --expires 90d preview
.skep:
  stage: deploy
  image: alpine:3
  timeout: 40m
  variables:
    # Managers, in the order they are asked.
    SKEP_HOST: tcp://manager-1.example.com,manager-2.example.com,manager-3.example.com
    # Where you keep the client-only binary of a release, and its checksum from SHA256SUMS.
    SKEP_BINARY: https://packages.example.com/skep-client-linux-x86_64
    SKEP_SHA256: CHECKSUM
  before_script:
    - apk add --no-cache curl git
    - curl -fsSL --create-dirs -o "$HOME/bin/skep" "$SKEP_BINARY"
    - echo "$SKEP_SHA256  $HOME/bin/skep" | sha256sum -c -
    - chmod +x "$HOME/bin/skep" && export PATH="$HOME/bin:$PATH"

deploy:
  extends: .skep
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  resource_group: production
  environment: production
  variables:
    STACK: shop
    SITE: shop.example.com
  script:
    - |
      if [ -n "$CI_COMMIT_BRANCH" ]; then
        newest=$(git ls-remote --exit-code "$CI_REPOSITORY_URL" "refs/heads/$CI_COMMIT_BRANCH")
        case $newest in
          "$CI_COMMIT_SHA"*) ;;
          *) echo "superseded: $CI_COMMIT_BRANCH has a newer commit, whose pipeline deploys"; exit 14 ;;
        esac
      fi
    - skep stack deploy --build --prune --timeout 30m --reason "job $CI_JOB_ID" "$STACK"

preview:
  extends: .skep
  rules:
    - if: $CI_MERGE_REQUEST_IID
  resource_group: preview-$CI_MERGE_REQUEST_IID
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    url: https://pr-$CI_MERGE_REQUEST_IID.preview.example.com
    on_stop: remove-preview
  variables:
    STACK: pr-$CI_MERGE_REQUEST_IID
    SITE: pr-$CI_MERGE_REQUEST_IID.preview.example.com
  script:
    - skep stack deploy --build --prune --timeout 30m "$STACK"

remove-preview:
  extends: .skep
  rules:
    - if: $CI_MERGE_REQUEST_IID
      when: manual
      allow_failure: true
  resource_group: preview-$CI_MERGE_REQUEST_IID
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    action: stop
  variables:
    STACK: pr-$CI_MERGE_REQUEST_IID
    GIT_STRATEGY: none
  script:
    - skep stack rm --volumes "$STACK"
