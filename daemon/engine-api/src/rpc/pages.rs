//! Pages of lists whose large messages stay encoded, because they are the keys of the cache.

use bytes::Bytes;
use prost::Message;
use skep_client::Page;
use skep_proto::wire;

/// A [`wire::ListServicesAnswer`].
#[derive(Message)]
pub struct ServicePage {
    #[prost(message, repeated, tag = "1")]
    pub services: Vec<ServiceEntry>,
    #[prost(bytes = "vec", tag = "2")]
    pub next_page_token: Vec<u8>,
}

/// A [`wire::ServiceEntry`].
#[derive(Message)]
pub struct ServiceEntry {
    #[prost(bytes = "bytes", tag = "1")]
    pub service: Bytes,
    #[prost(uint32, tag = "2")]
    pub running: u32,
    #[prost(uint32, tag = "3")]
    pub desired: u32,
    #[prost(uint32, tag = "4")]
    pub completed: u32,
}

/// A [`wire::ListTasksAnswer`].
#[derive(Message)]
pub struct TaskPage {
    #[prost(message, repeated, tag = "1")]
    pub tasks: Vec<wire::TaskEntry>,
    #[prost(message, repeated, tag = "2")]
    pub specs: Vec<ListedTaskSpec>,
    #[prost(bytes = "vec", tag = "3")]
    pub next_page_token: Vec<u8>,
}

/// A [`wire::ListedTaskSpec`].
#[derive(Message)]
pub struct ListedTaskSpec {
    #[prost(bytes = "bytes", tag = "1")]
    pub service: Bytes,
    #[prost(uint64, tag = "2")]
    pub template: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub spec: Bytes,
}

impl Page for ServicePage {
    fn next_token(&self) -> &[u8] {
        &self.next_page_token
    }
}

impl Page for TaskPage {
    fn next_token(&self) -> &[u8] {
        &self.next_page_token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recoded<T: Message + Default>(message: &impl Message) -> Vec<u8> {
        T::decode(&*message.encode_to_vec())
            .unwrap()
            .encode_to_vec()
    }

    #[test]
    fn the_field_numbers_are_those_of_the_schema() {
        let services = wire::ListServicesAnswer {
            services: vec![wire::ServiceEntry {
                service: Some(wire::Service {
                    version: 1,
                    ..Default::default()
                }),
                running: 2,
                desired: 3,
                completed: Some(4),
                feature_level: 0,
            }],
            next_page_token: vec![5],
        };
        assert_eq!(recoded::<ServicePage>(&services), services.encode_to_vec());
        let tasks = wire::ListTasksAnswer {
            tasks: vec![wire::TaskEntry::default()],
            specs: vec![wire::ListedTaskSpec {
                service: vec![1],
                template: 2,
                spec: Some(wire::TaskSpec {
                    force: 3,
                    ..Default::default()
                }),
            }],
            next_page_token: vec![4],
        };
        assert_eq!(recoded::<TaskPage>(&tasks), tasks.encode_to_vec());
    }
}
