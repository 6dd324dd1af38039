# tests/harness/stacks.rs sets DOMAIN, EMPTY, HOME and TAG.
services:
  web:
    image: web:${TAG}
    env_file:
      - parts/web.env
      - {path: parts/absent.env, required: false}
    environment:
      DOMAIN:
      PLAIN: $DOMAIN/app
      UNSET: a${ABSENT}b
      DEFAULT: ${ABSENT:-a:b/c-d}
      DEFAULT_IF_EMPTY: ${EMPTY:-x}
      DEFAULT_IF_UNSET: ${EMPTY-x}
      REQUIRED: ${TAG:?give a tag}
      ALTERNATIVE: ${TAG:+tagged}
      ESCAPED: $$HOME and $${TAG}
      HYPHEN: $TAG-alpine
