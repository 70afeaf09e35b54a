//! All short sequences of requests around a login with a token and its renewal, against a model.

use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use serde_json::json;
use vltava_tests::harness::issuer::Issuer;
use vltava_tests::harness::{Broker, RawClient, Tested};

use super::{HOUR, INVALID_TOKEN, authenticate, bearer, handshake, options};

/// Requests in a sequence, from the start of a connection or from its first login.
const STEPS: usize = 3;
/// Sequences at a time, because a failed login takes a moment.
const THREADS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Versions,
    Handshake,
    /// Of a mechanism that the listener offers too. Only sent after a handshake.
    OtherHandshake,
    Token(&'static str),
    ExpiredToken,
    /// The client's reply to the rejection of a token.
    Acknowledge,
    Metadata,
}

const ALL: [Step; 8] = [
    Step::Versions,
    Step::Handshake,
    Step::OtherHandshake,
    Step::Token("ada"),
    Step::Token("eve"),
    Step::ExpiredToken,
    Step::Acknowledge,
    Step::Metadata,
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    New,
    /// With the user of the session that is being renewed.
    Agreed(Option<&'static str>),
    Rejected,
    Done(&'static str),
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Response {
    Code(i16),
    Challenge,
    None,
}

type Sequence = Vec<(Step, Response, State)>;

impl State {
    fn expected(self, step: Step) -> (Response, State) {
        use Response::Code;
        let is_handshake = matches!(step, Step::Handshake | Step::OtherHandshake);
        match (self, step) {
            (Self::New, Step::Versions) | (Self::Done(_), Step::Versions | Step::Metadata) => {
                (Code(0), self)
            }
            (Self::New, Step::Handshake) => (Code(0), Self::Agreed(None)),
            (Self::New | Self::Closed, _) | (_, Step::Versions | Step::Metadata) => {
                (Response::None, Self::Closed)
            }
            (Self::Done(user), Step::Handshake) => (Code(0), Self::Agreed(Some(user))),
            (Self::Done(_), Step::OtherHandshake) => (Code(33), Self::Closed),
            (Self::Done(_), _) => (Code(34), self),
            _ if is_handshake => (Code(34), Self::Closed),
            (Self::Agreed(before), Step::Token(user)) if before.is_none_or(|it| it == user) => {
                (Code(0), Self::Done(user))
            }
            (Self::Agreed(_), Step::ExpiredToken) => (Response::Challenge, Self::Rejected),
            (Self::Agreed(_) | Self::Rejected, _) => (Code(58), Self::Closed),
        }
    }
}

/// All continuations of `before` with up to `steps` requests. They end where the connection closes.
fn continuations(before: &Sequence, steps: usize) -> Vec<Sequence> {
    let state = before.last().map_or(State::New, |it| it.2);
    if steps == 0 || state == State::Closed {
        return vec![before.clone()];
    }
    let next = ALL.into_iter().filter(|step| (state, *step) != (State::New, Step::OtherHandshake));
    next.flat_map(|step| continuations(&extended(before, step), steps - 1)).collect()
}

fn extended(before: &Sequence, step: Step) -> Sequence {
    let (response, state) = before.last().map_or(State::New, |it| it.2).expected(step);
    [&before[..], &[(step, response, state)]].concat()
}

fn send(client: &mut RawClient, issuer: &Issuer, step: Step) -> Tested<Response> {
    let message = match step {
        Step::Versions => {
            return Ok(Response::Code(client.call(0, &ApiVersionsRequest::default())?.error_code));
        }
        Step::Metadata => {
            return client.call(1, &MetadataRequest::default()).map(|_| Response::Code(0));
        }
        Step::Handshake => return handshake(client, "OAUTHBEARER").map(Response::Code),
        Step::OtherHandshake => return handshake(client, "PLAIN").map(Response::Code),
        Step::Token(user) => bearer(&issuer.token(user)),
        Step::ExpiredToken => bearer(&issuer.token_with("ada", &json!({ "exp": 1 }))),
        Step::Acknowledge => "\x01".to_owned(),
    };
    let response = authenticate(client, message)?;
    let is_challenge = response.error_code == 0 && response.auth_bytes == INVALID_TOKEN;
    Ok(if is_challenge { Response::Challenge } else { Response::Code(response.error_code) })
}

fn run(address: &str, issuer: &Issuer, sequence: &Sequence) -> Tested {
    let mut client = RawClient::connect(address)?;
    for (step, expected, state) in sequence {
        let response = send(&mut client, issuer, *step).unwrap_or(Response::None);
        if response != *expected {
            return Err(format!("{step:?} gets {response:?} in {sequence:?}").into());
        }
        if *state == State::Closed {
            client.expect_closed()?;
        }
    }
    Ok(())
}

pub(super) fn token_login_and_renewal_follow_the_model_in_every_order() -> Tested {
    let issuer = &Issuer::start(HOUR)?;
    let broker = Broker::start(options(issuer))?;
    let address = broker.listener("SASL_PLAINTEXT")?;
    let logged_in = extended(&extended(&Vec::new(), Step::Handshake), Step::Token("ada"));
    let sequences = [continuations(&Vec::new(), STEPS), continuations(&logged_in, STEPS)].concat();
    std::thread::scope(|scope| {
        let share = |first: usize| {
            let mut own = sequences.iter().skip(first).step_by(THREADS);
            scope.spawn(move || own.try_for_each(|sequence| run(address, issuer, sequence)))
        };
        let threads: Vec<_> = (0..THREADS).map(share).collect();
        threads.into_iter().try_for_each(|it| it.join().map_err(|_| "a thread panicked")?)
    })
}
