//! Acknowledges messages in batches, because one acknowledgement for each message would double the traffic.

use std::pin::Pin;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use rekindle_proto::v1::Acknowledgement;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// How long an acknowledgement may wait for later ones. It delays only a sender that is finishing or has reached its
/// in-flight limit.
pub(crate) const ACK_DELAY: Duration = Duration::from_millis(1);

type AckStream = Pin<Box<dyn Stream<Item = Result<Acknowledgement, Status>> + Send>>;

/// Delays acknowledgements by up to `pause`, and drops those that later ones supersede. One with `again` or `unknown`
/// set is not delayed.
pub(crate) fn coalesce(answers: AckStream, pause: Duration) -> AckStream {
    let batches = stream::unfold(answers.fuse(), move |mut answers| async move {
        let (mut held, mut due) = (Vec::new(), None);
        loop {
            let next = match due {
                Some(due) => timeout_at(due, answers.next()).await,
                None => Ok(answers.next().await),
            };
            match next {
                Ok(Some(Ok(answer))) => {
                    let asks = answer.again || answer.unknown;
                    hold(&mut held, answer);
                    if asks {
                        break;
                    }
                    due.get_or_insert_with(|| Instant::now() + pause);
                }
                Ok(Some(Err(status))) => {
                    let items = held.into_iter().map(Ok).chain([Err(status)]).collect::<Vec<_>>();
                    return Some((stream::iter(items), answers));
                }
                Ok(None) if held.is_empty() => return None,
                Ok(None) | Err(_) => break,
            }
        }
        Some((stream::iter(held.into_iter().map(Ok).collect::<Vec<_>>()), answers))
    });
    Box::pin(batches.flatten())
}

/// An answer tells all that the one before told of the same channel, unless that one asked for something.
fn hold(held: &mut Vec<Acknowledgement>, answer: Acknowledgement) {
    let channel = |it: &Acknowledgement| (it.generation, it.from, it.to, it.incarnation, it.receiver);
    let earlier = held.iter_mut().find(|it| channel(it) == channel(&answer) && it.session == answer.session);
    match earlier {
        Some(earlier) => *earlier = answer,
        None => held.push(answer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(to: u32, held: u64) -> Acknowledgement {
        Acknowledgement { to, held, ..Acknowledgement::default() }
    }

    #[tokio::test]
    async fn the_last_answer_of_a_channel_tells_what_the_others_did() {
        let items = [answer(1, 1), answer(2, 1), answer(1, 2), answer(1, 3)];
        // The stream stays open: what it has said goes on all the same.
        let open = stream::iter(items.map(Ok)).chain(stream::pending());
        let received: Vec<_> =
            coalesce(Box::pin(open), ACK_DELAY).take(2).map(|answer| answer.expect("an answer")).collect().await;
        assert_eq!(received, [answer(1, 3), answer(2, 1)]);
    }

    #[tokio::test]
    async fn what_asks_for_something_and_what_ends_the_stream_is_not_held_up() {
        let asks = Acknowledgement { again: true, ..answer(1, 2) };
        let never = Duration::from_hours(1);
        let open = stream::iter([Ok(answer(1, 1)), Ok(asks.clone())]).chain(stream::pending());
        let received = coalesce(Box::pin(open), never).next().await.expect("an answer").expect("no end");
        assert_eq!(received, asks);
        let broken = stream::iter([Ok(answer(1, 1)), Err(Status::internal("broken"))]);
        let received: Vec<_> = coalesce(Box::pin(broken), never).collect().await;
        assert!(matches!(&received[..], [Ok(first), Err(_)] if *first == answer(1, 1)), "{received:?}");
    }
}
