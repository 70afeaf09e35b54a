"""The judge rejects each kind of bad history. Run: python -m unittest discover tests/clients/drill"""
import unittest

from judge import Case, Expected, Message, judge

EXPECTED = Expected("group a", ["Hangs"], says="a-2", vague=("Stuck",), never="Add", forecasts=("Behind",))
FEW = "only 0 of 1 incidents have the right cause"


def alert(at, rule="Hangs", text="a-2 hangs", subject="group a", command=""):
    return Message(at, "main", False, rule, subject, text, command)


def resolve(at):
    return alert(at)._replace(is_resolve=True)


class Judge(unittest.TestCase):
    def test_only_one_timely_alert_with_the_right_cause_passes(self):
        for messages, ended_at, expected in [
            ([alert(180)], None, []),
            ([alert(110, "Behind"), alert(180)], None, []),
            ([alert(150), resolve(275)], 200, []),
            ([], None, ["a: not reported", FEW]),
            ([alert(110, "Behind")], None, ["a: not reported", FEW]),
            ([alert(181)], None, ["a: too late"]),
            ([alert(150), alert(160)], None, ["a: reported again: Hangs"]),
            ([alert(150), resolve(160)], None, ["a: resolved while it lasted"]),
            ([alert(150), resolve(199)], 200, ["a: resolved while it lasted"]),
            ([alert(150), resolve(276)], 200, ["a: not resolved"]),
            ([alert(150, "Stuck")], None, [FEW]),
            ([alert(150, "Stuck", "Add 1 member")], None, ["a: wrong cause", FEW]),
            ([alert(150, "DiskFull")], None, ["a: wrong cause", FEW]),
            ([alert(150, text="a-1 hangs")], None, ["a: wrong cause", FEW]),
            ([alert(150, command="vltava topic delete a")], None, ["a: wrong cause", FEW]),
            ([alert(99), alert(150)], None, ["false alert at 99 s: Hangs group a: a-2 hangs"]),
            ([alert(150), alert(160, subject="group ab")], None, ["false alert at 160 s: Hangs group ab: a-2 hangs"]),
        ]:
            with self.subTest(messages):
                case = Case("a", "main", EXPECTED, began_at=100, distinguishable_at=120, ended_at=ended_at)
                self.assertEqual(judge([case], messages)[1], expected)
