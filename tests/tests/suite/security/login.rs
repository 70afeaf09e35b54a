//! What a client may send before, in and after its login, in every order.

use std::time::Duration;

use kafka_protocol::messages::{
    ApiVersionsRequest, MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::BaseConsumer;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::types::RDKafkaErrorCode;
use vltava_tests::harness::{Broker, Failed, RawClient, Tested, eventually, requests};

use super::permissions::{ALTER, CLUSTER, Rules, TOPIC, WRITE};
use super::{PASSWORD, connect_as, new_user, set_password, text};

const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
const ILLEGAL_SASL_STATE: i16 = 34;
const SASL_AUTHENTICATION_FAILED: i16 = 58;
/// How often an unauthenticated client may send ApiVersions.
const VERSIONS_MAX: usize = 3;
/// Requests in a sequence.
const STEPS: u32 = 4;
/// Sequences at a time, because a failed login takes a moment. With 1,024 open files, the broker allows 48
/// unauthenticated connections from one address, and closed ones count until it notices them.
const THREADS: usize = 12;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Versions,
    /// Of a mechanism that no broker has.
    BadHandshake,
    Handshake,
    BadPassword,
    Password,
    Metadata,
}

const ALL: [Step; 6] = [
    Step::Versions,
    Step::BadHandshake,
    Step::Handshake,
    Step::BadPassword,
    Step::Password,
    Step::Metadata,
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    New { versions: usize },
    Agreed,
    Done,
    Closed,
}

impl State {
    /// The error code of the response, if there is one, and what follows.
    fn expected(self, step: Step) -> (Option<i16>, State) {
        match (self, step) {
            (State::New { versions }, Step::Versions) if versions < VERSIONS_MAX => {
                (Some(0), State::New { versions: versions + 1 })
            }
            (State::New { .. }, Step::BadHandshake) => {
                (Some(UNSUPPORTED_SASL_MECHANISM), State::Closed)
            }
            (State::New { .. }, Step::Handshake) => (Some(0), State::Agreed),
            (State::Agreed, Step::Password) | (State::Done, Step::Versions | Step::Metadata) => {
                (Some(0), State::Done)
            }
            (State::Agreed, Step::BadPassword) => (Some(SASL_AUTHENTICATION_FAILED), State::Closed),
            (State::Agreed, Step::Handshake | Step::BadHandshake) => {
                (Some(ILLEGAL_SASL_STATE), State::Closed)
            }
            (State::Done, _) => (Some(ILLEGAL_SASL_STATE), State::Done),
            (State::New { .. } | State::Agreed | State::Closed, _) => (None, State::Closed),
        }
    }
}

/// The error code of the response; an error if the connection closes.
fn send(client: &mut RawClient, user: &str, step: Step) -> Tested<i16> {
    let handshake = |name| SaslHandshakeRequest::default().with_mechanism(text(name));
    let token = |password| {
        let token = format!("\0{user}\0{password}").into_bytes();
        SaslAuthenticateRequest::default().with_auth_bytes(token.into())
    };
    Ok(match step {
        Step::Versions => client.call(0, &ApiVersionsRequest::default())?.error_code,
        Step::BadHandshake => client.call(1, &handshake("plain"))?.error_code,
        Step::Handshake => client.call(1, &handshake("PLAIN"))?.error_code,
        Step::BadPassword => client.call(1, &token("eraser"))?.error_code,
        Step::Password => client.call(1, &token(PASSWORD))?.error_code,
        Step::Metadata => client.call(1, &MetadataRequest::default()).map(|_| 0)?,
    })
}

fn run_sequence(address: &str, user: &str, steps: &[Step]) -> Tested {
    let mut client = RawClient::connect(address)?;
    let mut state = State::New { versions: 0 };
    for step in steps {
        let (expected, next) = state.expected(*step);
        let response = send(&mut client, user, *step);
        let is_right = match expected {
            Some(code) => matches!(response, Ok(response) if response == code),
            None => response.is_err(),
        };
        if !is_right {
            let response = response.map_err(|failed| failed.message().map(str::to_owned));
            let text = format!("{steps:?}: {step:?} gets {response:?}, not {expected:?}");
            return Err(Failed::from(text));
        }
        state = next;
        if state == State::Closed {
            return client.expect_closed();
        }
    }
    Ok(())
}

pub(crate) fn login_must_come_first_in_every_order_of_requests(broker: &Broker) -> Tested {
    let user = &*new_user(broker)?;
    let address = broker.listener("SASL_PLAINTEXT")?;
    let sequence = |number: usize| -> Vec<Step> {
        (0..STEPS).map(|step| ALL[number / ALL.len().pow(step) % ALL.len()]).collect()
    };
    let sequences: Vec<_> = (0..ALL.len().pow(STEPS)).map(sequence).collect();
    std::thread::scope(|scope| {
        let share = |sequences| scope.spawn(move || run_sequences(address, user, sequences));
        let threads = sequences.chunks(sequences.len().div_ceil(THREADS)).map(share);
        let threads: Vec<_> = threads.collect();
        threads.into_iter().try_for_each(|it| it.join().map_err(|_| "a thread panicked")?)
    })
}

fn run_sequences(address: &str, user: &str, sequences: &[Vec<Step>]) -> Tested {
    sequences.iter().try_for_each(|steps| run_sequence(address, user, steps))
}

pub(crate) fn deleted_user_is_disconnected(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut client = connect_as(broker, &user)?;
    assert_eq!(send(&mut client, &user, Step::Metadata)?, 0);
    super::delete_user(broker, &user)?;
    assert!(send(&mut client, &user, Step::Metadata).is_err(), "the connection continues");
    Ok(())
}

pub(crate) fn change_of_own_password_gets_a_response(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    Rules::of(broker, &user)?.allow(CLUSTER, ALTER)?;
    let mut client = connect_as(broker, &user)?;
    set_password(&mut client, &user, "another")?;
    assert!(send(&mut client, &user, Step::Metadata).is_err(), "the connection continues");
    Ok(())
}

/// A real client is rejected with a wrong password, and without the permission to write.
pub(crate) fn librdkafka_writes_only_after_login_and_grant(broker: &Broker) -> Tested {
    const DEADLINE: Duration = Duration::from_mins(1);
    let user = new_user(broker)?;
    let mut super_user = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut super_user, "login", 1, &[])?;
    let config = |password| {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", broker.listener("SASL_PLAINTEXT")?)
            .set("group.id", "unused");
        config.set("security.protocol", "SASL_PLAINTEXT").set("sasl.mechanism", "PLAIN");
        config.set("sasl.username", &user).set("sasl.password", password);
        Tested::Ok(config)
    };
    let guessing: BaseConsumer = config("eraser")?.create()?;
    eventually("the wrong password is rejected", || {
        let error = guessing.poll(Duration::from_millis(100)).and_then(Result::err);
        Ok(error.and_then(|it| it.rdkafka_error_code()) == Some(RDKafkaErrorCode::Authentication))
    })?;
    let mut write = || {
        let producer: ThreadedProducer<DefaultProducerContext> = config(PASSWORD)?.create()?;
        let record = BaseRecord::<str, str>::to(&topic).payload("after a login");
        producer.send(record).map_err(|(error, _)| error)?;
        producer.flush(DEADLINE)?;
        Tested::Ok(requests::list_offsets(&mut super_user, 7, &topic, -1)?.offset)
    };
    assert_eq!(write()?, 0, "without the permission");
    Rules::of(broker, &user)?.allow(TOPIC, WRITE)?;
    assert_eq!(write()?, 1, "with the permission");
    Ok(())
}
