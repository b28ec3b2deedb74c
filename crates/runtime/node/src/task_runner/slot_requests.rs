//! The queue of a slot's requests. A request that has to read a file first keeps its place.

use std::pin::Pin;

use muster_executor::ToSupervisor;
use tokio::sync::mpsc;

type Preparation = Pin<Box<dyn Future<Output = ToSupervisor> + Send + Sync>>;

pub(super) enum SlotRequest {
    Ready(ToSupervisor),
    Unprepared(Preparation),
}

pub(super) struct SlotRequests {
    receiver: mpsc::Receiver<SlotRequest>,
    preparation: Option<Preparation>,
}

impl SlotRequests {
    pub fn new(receiver: mpsc::Receiver<SlotRequest>) -> SlotRequests {
        SlotRequests { receiver, preparation: None }
    }

    /// Returns the next request, or `None` if the worker has stopped. Dropping the future loses no
    /// request.
    pub async fn recv(&mut self) -> Option<ToSupervisor> {
        if self.preparation.is_none() {
            match self.receiver.recv().await? {
                SlotRequest::Ready(request) => return Some(request),
                SlotRequest::Unprepared(preparation) => self.preparation = Some(preparation),
            }
        }
        let request = self.preparation.as_mut()?.await;
        self.preparation = None;
        Some(request)
    }
}
