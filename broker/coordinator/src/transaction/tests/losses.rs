//! After a loss of records, no producer gets an epoch that the lost records may have assigned.

use super::*;

impl Scene {
    /// A scene in which producer 7 has epoch 1.
    fn in_second_epoch() -> Self {
        let mut scene = Self::new();
        scene.ask(init(None, 7));
        assert_eq!(scene.ask(init(None, 8)), is(7, 1));
        scene
    }

    /// The log continues after a loss. The appends of the new leader are not committed yet.
    fn lose(&mut self) {
        self.fail_over();
        self.appended.clear();
        self.act(|shard, _, out| shard.on_lost(out));
        self.work.clear();
        self.shard.replay(Replayed::Loss).unwrap();
        self.act(TransactionShard::on_elected);
    }

    /// Like [`Self::lose`], and then another node leads whose log no longer shows the loss.
    fn lose_and_sweep(&mut self) {
        self.lose();
        self.commit();
        self.fail_over();
        self.commit();
    }
}

#[test]
fn next_producer_gets_a_new_id() {
    for lose in [Scene::lose, Scene::lose_and_sweep] {
        let mut scene = Scene::in_second_epoch();
        lose(&mut scene);
        assert_eq!(scene.ask(init(None, 9)), is(9, 0));
        assert_eq!(scene.ask(init(Some(producer(7, 1)), 10)), failed(ErrorCode::ProducerFenced));
        assert_eq!(scene.ask(init(None, 10)), is(9, 1), "only one id is retired");
    }
}

#[test]
fn running_producer_gets_a_new_id_instead_of_its_next_epoch() {
    let mut scene = Scene::in_second_epoch();
    scene.lose_and_sweep();
    for _retry in 0..2 {
        assert_eq!(scene.ask(init(Some(producer(7, 1)), 9)), is(9, 0));
    }

    let mut scene = Scene::in_second_epoch();
    scene.ask(verify(producer(7, 1), true));
    scene.lose_and_sweep();
    for _retry in 0..2 {
        assert_eq!(scene.ask(end(producer(7, 1), COMMIT, true)), is(90, 0));
        scene.write_markers();
    }
    scene.ask(verify(producer(90, 0), true));
    assert_eq!(scene.ask(end(producer(90, 0), COMMIT, true)), is(90, 1));
}

#[test]
fn producer_does_not_get_the_epoch_of_a_timeout() {
    let retries = [init(Some(producer(7, 1)), 90), end(producer(7, 1), ABORT, true)];
    for retry in retries {
        let mut scene = Scene::in_second_epoch();
        scene.ask(verify(producer(7, 1), true));
        scene.lose_and_sweep();
        scene.advance(TIMEOUT_MS);
        scene.write_markers();
        assert_eq!(scene.ask(retry), is(90, 0));
    }
}

#[test]
fn id_that_waits_for_the_markers_is_retired_too() {
    let mut scene = Scene::in_last_epoch();
    assert_eq!(scene.ask(end(producer(7, LAST), COMMIT, true)), is(90, 0));
    scene.lose_and_sweep();
    scene.write_markers();
    assert_eq!(scene.ask(init(None, 9)), is(9, 0));
}

#[test]
fn abort_by_an_operator_fences_a_retired_producer() {
    let mut scene = Scene::in_second_epoch();
    scene.ask(verify(producer(7, 1), true));
    scene.lose_and_sweep();
    let started = scene.shard.get("t").unwrap().started;
    let aborting = scene.send(TransactionRequest::Abort { started });
    scene.commit();
    scene.write_markers();
    assert_eq!(scene.replies[&aborting], TransactionResponse::Done);
    assert_eq!(scene.ask(end(producer(7, 1), ABORT, true)), failed(ErrorCode::ProducerFenced));
}

#[test]
fn rejected_record_of_a_retired_id_is_appended_again() {
    let mut scene = Scene::in_second_epoch();
    scene.lose();
    let (seq, _) = scene.appended.remove(0);
    scene.act(|shard, now, out| shard.on_rejected(seq, ErrorCode::NotEnoughReplicas, now, out));
    scene.advance(RETRY_MS as i32);
    scene.fail_over();
    assert_eq!(scene.ask(init(None, 9)), is(9, 0));
}
