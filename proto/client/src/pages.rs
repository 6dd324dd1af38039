//! Reads the lists that a manager sends in pages.

use std::collections::BTreeMap;

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost::Message;
use skep_proto::limits::{SERVICE_PAGE, TASK_PAGE};
use skep_proto::wire;

use crate::client::{Call, Client};
use crate::error::RpcError;
use crate::method::Method;
use crate::rpc;

/// The request for a list that has pages.
pub trait PagedRequest: Message + 'static {
    /// Requests the largest page that starts at `token`, or else at the token that the request has.
    fn select_page(&mut self, token: Option<Vec<u8>>);
}

/// One page of a list.
pub trait Page: Message + Default + 'static {
    /// Returns the token of the next page, which is empty on the last one.
    fn next_token(&self) -> &[u8];
}

impl PagedRequest for wire::ListServicesRequest {
    fn select_page(&mut self, token: Option<Vec<u8>>) {
        self.page_size = u32::try_from(SERVICE_PAGE.max).unwrap_or(u32::MAX);
        if let Some(token) = token {
            self.page_token = token;
        }
    }
}

impl Page for wire::ListServicesAnswer {
    fn next_token(&self) -> &[u8] {
        &self.next_page_token
    }
}

impl PagedRequest for wire::ListTasksRequest {
    fn select_page(&mut self, token: Option<Vec<u8>>) {
        self.page_size = u32::try_from(TASK_PAGE.max).unwrap_or(u32::MAX);
        if let Some(token) = token {
            self.page_token = token;
        }
    }
}

impl Page for wire::ListTasksAnswer {
    fn next_token(&self) -> &[u8] {
        &self.next_page_token
    }
}

impl Client {
    /// Returns the pages of a list, up to and including the first error. Each is requested when it is needed.
    pub fn pages<Q: PagedRequest, R: Page>(
        &self,
        method: Method<Q, R>,
        mut request: Q,
    ) -> BoxStream<'static, Result<R, RpcError>> {
        request.select_page(None);
        let client = self.clone();
        let fetch = move |request: Option<Q>| {
            let client = client.clone();
            async move {
                let Some(mut request) = request else {
                    return Ok(None);
                };
                let page = client.call(method, &request).await?;
                let has_more = !page.next_token().is_empty();
                request.select_page(Some(page.next_token().to_vec()));
                Ok(Some((page, has_more.then_some(request))))
            }
        };
        stream::try_unfold(Some(request), fetch).boxed()
    }

    /// Reads all pages of a service list.
    pub fn list_services(
        &self,
        request: wire::ListServicesRequest,
    ) -> Call<wire::ListServicesAnswer> {
        let mut pages = self.pages(rpc::LIST_SERVICES, request);
        Box::pin(async move {
            let mut all = wire::ListServicesAnswer::default();
            while let Some(page) = pages.try_next().await? {
                all.services.extend(page.services);
            }
            Ok(all)
        })
    }

    /// Reads all pages of a task list. The tasks' specs are in `specs`.
    pub fn list_tasks(&self, request: wire::ListTasksRequest) -> Call<wire::ListTasksAnswer> {
        let mut pages = self.pages(rpc::LIST_TASKS, request);
        Box::pin(async move {
            let mut all = wire::ListTasksAnswer::default();
            // Each page repeats the specs of its tasks.
            let mut specs = BTreeMap::new();
            while let Some(page) = pages.try_next().await? {
                all.tasks.extend(page.tasks);
                for spec in page.specs {
                    specs.insert((spec.service.clone(), spec.template), spec);
                }
            }
            all.specs = specs.into_values().collect();
            Ok(all)
        })
    }
}
