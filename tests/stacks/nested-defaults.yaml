services:
  web:
    image: web:${VERSION:-${TAG:-latest}}
    environment:
      URL: ${URL:-https://${DOMAIN}/app}
      UNUSED: ${DOMAIN:-${ABSENT}}
      DATA: ${DATA:-$HOME/data}
      ESCAPED: ${ABSENT:-a$$b}
