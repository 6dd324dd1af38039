//! Cloudflare's API, version 4.
//!
//! A user may make 1,200 requests in five minutes, so a zone is listed once for each use of the provider.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use reqwest::{Method, RequestBuilder, StatusCode, Url};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OnceCell};

use super::{Existing, Text, Variables};
use crate::routes::calls::dns::DnsError;
use crate::routes::calls::dns::lookup::ancestors;
use crate::state::routes::dns::is_within;
use crate::web;

const BASE_URL: &str = "https://api.cloudflare.com/client/v4";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// The largest page of zones, and a page of records that is far below the limit for a response.
const ZONES_PER_PAGE: &str = "50";
const RECORDS_PER_PAGE: &str = "1000";
const MAX_PAGES: u32 = 200;
/// A longer rate limit is an error, so that users see it. The call is repeated anyway.
const MAX_PAUSE: Duration = Duration::from_secs(10);
const MAX_ATTEMPTS: u32 = 4;
/// The seconds that the TTL 1 stands for.
const AUTOMATIC_TTL: u32 = 300;
/// The same record exists already.
const DUPLICATE: [u32; 2] = [81057, 81058];
const NO_SUCH_RECORD: u32 = 81044;

pub(super) struct Cloudflare {
    client: reqwest::Client,
    base: String,
    login: Login,
    zones: OnceCell<Vec<Zone>>,
    /// By the ID of the zone.
    records: Mutex<BTreeMap<String, Listing>>,
}

type Listing = Result<Arc<Vec<Record>>, DnsError>;

enum Login {
    /// The token for records, and that for listing zones.
    Tokens(String, String),
    GlobalKey {
        email: String,
        key: String,
    },
}

#[derive(Deserialize)]
struct Envelope<T> {
    #[serde(default)]
    errors: Vec<ApiError>,
    result: Option<T>,
    result_info: Option<Paging>,
}

#[derive(Deserialize)]
struct ApiError {
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct Paging {
    total_pages: u32,
}

#[derive(Deserialize)]
struct Zone {
    id: String,
    name: String,
}

#[derive(Clone, Serialize, Deserialize)]
struct Record {
    #[serde(skip_serializing)]
    id: String,
    name: String,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    content: String,
    ttl: u32,
    #[serde(default)]
    proxied: bool,
}

#[derive(Serialize)]
struct NewTtl {
    ttl: u32,
}

impl Record {
    fn address(&self) -> Option<IpAddr> {
        let is_address = matches!(&*self.kind, "A" | "AAAA");
        self.content.parse().ok().filter(|_| is_address)
    }

    /// The API returns a text with or without quotes, as it was stored.
    fn text(&self) -> Option<&str> {
        (self.kind == "TXT").then(|| self.content.trim_matches('"'))
    }
}

impl Cloudflare {
    pub async fn new(variables: &Variables) -> Result<Self, DnsError> {
        let email = variables.get(&["CF_API_EMAIL", "CLOUDFLARE_EMAIL"]);
        let key = variables.get(&["CF_API_KEY", "CLOUDFLARE_API_KEY"]);
        let token = variables.require(&["CF_DNS_API_TOKEN", "CLOUDFLARE_DNS_API_TOKEN"]);
        let login = match (token, email.zip(key)) {
            (Ok(token), _) => {
                let for_zones = variables.get(&["CF_ZONE_API_TOKEN", "CLOUDFLARE_ZONE_API_TOKEN"]);
                Login::Tokens(token.to_owned(), for_zones.unwrap_or(token).to_owned())
            }
            (Err(_), Some((email, key))) => Login::GlobalKey {
                email: email.to_owned(),
                key: key.to_owned(),
            },
            (Err(missing), None) => return Err(missing),
        };
        let base = variables.get(&["CLOUDFLARE_BASE_URL"]).unwrap_or(BASE_URL);
        let url =
            Url::parse(base).map_err(|error| DnsError::of("use CLOUDFLARE_BASE_URL", &error))?;
        let client = web::client(&url, REQUEST_TIMEOUT).await;
        Ok(Self {
            client: client.map_err(|error| DnsError::of("create an HTTP client", &*error))?,
            base: base.trim_suffix('/').to_owned(),
            login,
            zones: OnceCell::new(),
            records: Mutex::default(),
        })
    }

    pub async fn read(&self, name: &str, mark: &str) -> Result<Existing, DnsError> {
        let all = self.all_records(self.zone_of(name).await?).await?;
        let at = |name: &str| Vec::from_iter(all.iter().filter(|record| record.name == name));

        // As in DNS, a wildcard applies below the closest name that exists.
        let exists = |name: &&str| all.iter().any(|record| is_within(&record.name, name));
        let resolving = match ancestors(name).find(exists) {
            Some(closest) if closest != name => at(&format!("*.{closest}")),
            _ => at(name),
        };
        let addresses = resolving.iter().filter(|record| record.address().is_some());
        let marks = at(mark).into_iter().filter_map(Record::text);
        Ok(Existing {
            addresses: resolving
                .iter()
                .filter_map(|record| record.address())
                .collect(),
            is_alias: resolving.iter().any(|record| record.kind == "CNAME"),
            ttl: addresses
                .filter(|record| !record.proxied)
                .map(|record| {
                    if record.ttl == 1 {
                        AUTOMATIC_TTL
                    } else {
                        record.ttl
                    }
                })
                .max(),
            marks: marks.map(str::to_owned).collect(),
        })
    }

    pub async fn add_text(&self, text: &Text, ttl: u32) -> Result<(), DnsError> {
        let record = Record {
            id: String::new(),
            name: text.name.clone(),
            kind: "TXT".to_owned(),
            content: format!("\"{}\"", text.value),
            ttl,
            proxied: false,
        };
        self.create(self.zone_of(&text.name).await?, &record).await
    }

    pub async fn remove_text(&self, text: &Text) -> Result<(), DnsError> {
        let zone = self.zone_of(&text.name).await?;
        let path = format!("zones/{zone}/dns_records?type=TXT&name={}&", text.name);
        let records: Vec<Record> = self.list(&path, RECORDS_PER_PAGE).await?;
        for record in records {
            if record.name == text.name && record.text() == Some(&text.value) {
                self.delete(zone, &record).await?;
            }
        }
        Ok(())
    }

    pub async fn set_addresses(
        &self,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
    ) -> Result<(), DnsError> {
        let zone = self.zone_of(name).await?;
        let all = self.all_records(zone).await?;
        let own = all.iter().filter(|record| record.name == name);
        let old = BTreeMap::from_iter(own.filter_map(|record| Some((record.address()?, record))));
        // A record without Cloudflare's proxy would give away the address behind it.
        let proxied = old.values().any(|record| record.proxied);

        for address in addresses
            .iter()
            .filter(|address| !old.contains_key(address))
        {
            let record = Record {
                id: String::new(),
                name: name.to_owned(),
                kind: if address.is_ipv4() { "A" } else { "AAAA" }.to_owned(),
                content: address.to_string(),
                ttl: if proxied { 1 } else { ttl },
                proxied,
            };
            self.create(zone, &record).await?;
        }
        for (address, record) in old {
            if !addresses.contains(&address) {
                self.delete(zone, record).await?;
            } else if !record.proxied && record.ttl != ttl {
                let path = format!("zones/{zone}/dns_records/{}", record.id);
                let request =
                    || web::with_json(self.request(Method::PATCH, &path), &NewTtl { ttl });
                self.send::<IgnoredAny>(&request, &[]).await?;
            }
        }
        Ok(())
    }

    async fn create(&self, zone: &str, record: &Record) -> Result<(), DnsError> {
        let path = format!("zones/{zone}/dns_records");
        let request = || web::with_json(self.request(Method::POST, &path), record);
        self.send::<IgnoredAny>(&request, &DUPLICATE)
            .await
            .map(drop)
    }

    async fn delete(&self, zone: &str, record: &Record) -> Result<(), DnsError> {
        let path = format!("zones/{zone}/dns_records/{}", record.id);
        let request = || self.request(Method::DELETE, &path);
        self.send::<IgnoredAny>(&request, &[NO_SUCH_RECORD])
            .await
            .map(drop)
    }

    /// Returns the ID of the zone that holds a name.
    async fn zone_of(&self, name: &str) -> Result<&str, DnsError> {
        let list = || self.list("zones?", ZONES_PER_PAGE);
        let zones = self.zones.get_or_try_init(list).await?;
        let holding = zones.iter().filter(|zone| is_within(name, &zone.name));
        let zone = holding.max_by_key(|zone| zone.name.len());
        zone.map(|zone| zone.id.as_str()).ok_or_else(|| {
            let why = "Cloudflare lists no zone for it; the token needs Zone Read and DNS Edit for that zone";
            DnsError(why.to_owned())
        })
    }

    async fn all_records(&self, zone: &str) -> Listing {
        let mut known = self.records.lock().await;
        if let Some(records) = known.get(zone) {
            return records.clone();
        }
        let path = format!("zones/{zone}/dns_records?");
        let records = self.list(&path, RECORDS_PER_PAGE).await.map(Arc::new);
        known.insert(zone.to_owned(), records.clone());
        records
    }

    /// `path` ends where a further parameter can follow.
    async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        per_page: &str,
    ) -> Result<Vec<T>, DnsError> {
        let mut all = Vec::new();
        for page in 1..=MAX_PAGES {
            let path = format!("{path}per_page={per_page}&page={page}");
            let response = self
                .send::<Vec<T>>(&|| self.request(Method::GET, &path), &[])
                .await?;
            let missing = || DnsError("Cloudflare's response has no list".to_owned());
            all.extend(response.result.ok_or_else(missing)?);
            if response
                .result_info
                .is_none_or(|paging| page >= paging.total_pages)
            {
                return Ok(all);
            }
        }
        Err(DnsError(format!(
            "Cloudflare's list has more than {MAX_PAGES} pages"
        )))
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.client.request(method, format!("{}/{path}", self.base));
        match &self.login {
            Login::Tokens(_, token) if path.starts_with("zones?") => request.bearer_auth(token),
            Login::Tokens(token, _) => request.bearer_auth(token),
            Login::GlobalKey { email, key } => request
                .header("X-Auth-Email", email)
                .header("X-Auth-Key", key),
        }
    }

    /// The errors with the codes `harmless` count as a success.
    async fn send<T: DeserializeOwned>(
        &self,
        request: &(dyn Fn() -> RequestBuilder + Sync),
        harmless: &[u32],
    ) -> Result<Envelope<T>, DnsError> {
        let mut attempts = 0;
        let response = loop {
            let response = web::send(request(), MAX_RESPONSE_BYTES).await;
            let response = response.map_err(|error| DnsError::of("call Cloudflare", &*error))?;
            let pause = Duration::from_secs(web::retry_after(response.headers()).unwrap_or(1));
            attempts += 1;
            let is_busy = response.status() == StatusCode::TOO_MANY_REQUESTS
                || response.status().is_server_error();
            if !is_busy || attempts == MAX_ATTEMPTS || pause > MAX_PAUSE {
                break response;
            }
            tokio::time::sleep(pause).await;
        };

        let status = response.status();
        let refused = |why: &str| DnsError(format!("Cloudflare responded with {status}{why}"));
        let envelope: Envelope<T> =
            serde_json::from_slice(response.body()).map_err(|_| refused(", and no valid JSON"))?;
        match envelope.errors.first() {
            Some(error) if harmless.contains(&error.code) => Ok(envelope),
            Some(ApiError { code, message }) => Err(refused(&format!(": {message} ({code})"))),
            None if status.is_success() => Ok(envelope),
            None => Err(refused("")),
        }
    }
}
