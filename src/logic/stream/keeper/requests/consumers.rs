//! Handles the JetStream API requests that create, update, inspect and delete consumers.
//!
//! | module | job |
//! | --- | --- |
//! | `request`, `response` | the JSON bodies |
//! | `wanted` | reads the requested configuration |
//! | `subjects`, `siblings` | check the configuration against the stream, the permissions and other consumers |
//! | `create`, `update` | apply the configuration |
//! | `control` | pauses, moves and deletes a consumer |
//! | `info` | describes and lists consumers |

use glocal_core::jetstream::ApiError;
use serde_json::{Value, json};

use self::request::Request;
use self::response::Deleted;
pub(super) use self::subjects::check_reach;
use crate::config::Retention;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::{ConsumerId, Keeper, Operation, Owner, Progress, StepError, done};
use crate::key::Kind;

mod control;
mod create;
mod info;
mod request;
mod response;
mod siblings;
mod subjects;
mod update;
mod wanted;

impl Keeper {
    /// Serves a request about an existing consumer. Only clients that may read its messages may change it.
    pub(in crate::keeper) fn consumer_request(
        &mut self,
        action: &str,
        id: ConsumerId,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let request = Request::read(action, &operation.payload)?;
        if !matches!(request, Request::Info { .. }) {
            self.consumers().check_reader(id, operation)?;
        }
        if !request.is_allowed_for_copy() {
            self.catalog.check_not_of_copy(id)?;
        }
        let answer = match request {
            Request::Info { place_from } => done!(self.inspect_consumer(id, place_from, operation)?),
            Request::Delete => {
                self.delete_consumer(id)?;
                json!(Deleted { success: true })
            }
            Request::Pause { until } => json!(self.pause(id, until)?),
            Request::Reset { seq, ignores_policy } => {
                if !ignores_policy {
                    done!(self.check_reset(id, seq)?);
                }
                done!(self.seek(id, seq)?)
            }
            Request::Unpin { group } => self.consumers().unpin_on_request(id, &group)?,
            Request::ListDead { offset } => self.consumers().list_dead(id, offset)?,
            Request::Redrive => done!(self.consumers().redrive_dead(id)?),
            Request::Unknown => return Err(ApiError::bad_request().into()),
        };
        Ok(Progress::Done(answer))
    }

    pub(in crate::keeper) fn put_consumer(&mut self, consumer: Consumer) {
        consumer.touch(Kind::Consumer, 0, &mut self.cache);
        self.agenda.wake(Owner::Consumer(consumer.id), self.now);
        self.catalog.insert_consumer(consumer);
    }

    /// Schedules a check of the messages that a consumer has not finished, if its stream has retention by interest. The
    /// stream deletes those that no consumer needs any more.
    fn schedule_interest_check(&mut self, id: ConsumerId) -> Result<(), ApiError> {
        if self.catalog.stream(id.stream)?.row.config.retention != Retention::Interest {
            return Ok(());
        }
        let first = self.catalog.consumer(id)?.first_unfinished();
        self.check_from(id.stream, first)
    }
}
