//! The two set-ups in oauth2-proxy's manual for Traefik, with Chromium and a scripted identity provider.

use tokio::process::{Child, Command};

use crate::fixture::{
    DEADLINE, Services, curl, listen, program, proxy, response, server, state, until,
};

/// It admits everybody as Ann.
fn provider(head: &str) -> String {
    let json = |body| response(200, "content-type: application/json", body);
    let state = head
        .split(['?', '&', ' '])
        .find(|part| part.starts_with("state="));
    match state {
        Some(state) => response(
            302,
            &format!("location: https://login.site.test/oauth2/callback?code=1&{state}"),
            "",
        ),
        None if head.starts_with("POST") => json(r#"{"access_token": "1"}"#),
        None => json(r#"{"email": "ann@site.test"}"#),
    }
}

fn services(wiki: u16, login: u16, provider: u16) -> Services {
    let mut labels = format!(
        "services.login.loadbalancer.server.port={login}
        routers.paths.rule=Host(`errors.site.test`, `static.site.test`) && PathPrefix(`/oauth2/`)
        routers.login.rule=Host(`login.site.test`) && PathPrefix(`/`)
        routers.login.middlewares=headers
        middlewares.headers.headers.sslRedirect=true
        middlewares.headers.headers.sslHost=site.test
        middlewares.page.errors.status=401-403
        middlewares.page.errors.service=login
        middlewares.page.errors.query=/oauth2/sign_in?rd={{url}}
        middlewares.page.errors.statusRewrites.401=302"
    );
    for (name, path) in [("check", "oauth2/auth"), ("static", "")] {
        labels += &format!(
            "\nmiddlewares.{name}.forwardAuth.address=https://login.site.test/{path}
            middlewares.{name}.forwardAuth.trustForwardHeader=true
            middlewares.{name}.forwardAuth.authResponseHeaders=X-Auth-Request-Email
            middlewares.{name}.forwardAuth.addAuthCookiesToResponse=_oauth2_proxy"
        );
    }
    let wiki = format!(
        "services.wiki.loadbalancer.server.port={wiki}
        routers.errors.rule=Host(`errors.site.test`)
        routers.errors.middlewares=page,check
        routers.static.rule=Host(`static.site.test`)
        routers.static.middlewares=static"
    );
    let provider =
        format!("services.id.loadbalancer.server.port={provider}\nrouters.id.rule=Host(`id.test`)");
    [
        ("login".into(), labels),
        ("wiki".into(), wiki),
        ("id".into(), provider),
    ]
    .into()
}

fn start_login(port: u16, provider: u16, skips_page: bool) -> Child {
    let flags = format!(
        "--http-address=127.0.0.1:{port} --reverse-proxy --upstream=static://202 --set-xauthrequest --email-domain=*
        --provider=keycloak --client-id=wiki --client-secret=secret --login-url=https://id.test/
        --redeem-url=http://127.0.0.1:{provider}/ --validate-url=http://127.0.0.1:{provider}/
        --redirect-url=https://login.site.test/oauth2/callback --whitelist-domain=.site.test
        --cookie-secret=0123456789abcdef0123456789abcdef --cookie-domain=.site.test --cookie-refresh=1s
        --skip-provider-button={skips_page} --request-logging=false"
    );
    program("oauth2-proxy")
        .args(flags.split_whitespace())
        .spawn()
        .unwrap()
}

/// The page on which a new browser ends.
async fn browse(https: u16, url: &str) -> String {
    let profile = tempfile::tempdir().unwrap();
    let flags =
        "--headless --no-sandbox --disable-gpu --no-proxy-server --ignore-certificate-errors
        --disable-background-networking --disable-component-update --no-first-run --dump-dom";
    let mut command = Command::new("chromium");
    command.args(flags.split_whitespace()).kill_on_drop(true);
    command.arg(format!("--user-data-dir={}", profile.path().display()));
    command.arg(format!(
        "--host-resolver-rules=MAP *.test 127.0.0.1:{https}, MAP * ~NOTFOUND"
    ));
    let output = tokio::time::timeout(DEADLINE, command.arg(url).output()).await;
    String::from_utf8(output.unwrap().unwrap().stdout).unwrap()
}

#[tokio::test]
async fn a_browser_signs_in_and_its_cookie_is_renewed() {
    let wiki = server(|head| response(200, "content-type: text/plain", head)).await;
    let provider = server(provider).await;
    for skips_page in [false, true] {
        let login = listen().await.1;
        let _login = start_login(login, provider, skips_page);
        let (_proxy, ports) = proxy(&state(&services(wiki, login, provider)), login).await;
        until(async || curl(ports, &["https://login.site.test/ping"]).await == "OK").await;

        for host in ["errors.site.test", "static.site.test"] {
            let url = format!("https://{host}/page?a=b");
            let start = format!("https://{host}/oauth2/start?rd={url}");
            let mut page = browse(ports[1], &url).await;
            if !skips_page {
                // That is where the page's button leads.
                assert!(
                    page.contains(r#"action="/oauth2/start""#)
                        && page.contains(&format!("value=\"{url}\"")),
                    "{page}"
                );
                page = browse(ports[1], &start).await;
            }
            assert!(
                page.contains("GET /page?a=b ") && page.contains("Email: ann@site.test"),
                "{page}"
            );

            let jar = tempfile::NamedTempFile::new().unwrap();
            let jar = jar.path().to_str().unwrap();
            curl(ports, &["-L", "-c", jar, &start]).await;
            until(async || {
                let seen = curl(ports, &["-i", "-b", jar, &url]).await;
                assert!(seen.contains("Email: ann@site.test"), "{seen}");
                seen.contains("set-cookie: _oauth2_proxy=")
            })
            .await;
        }
    }
}
