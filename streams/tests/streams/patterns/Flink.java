// Writes random patterns, records, and what Apache Flink finds in them, for `flink.rs`. To write `flink.txt` anew, with the
// jars of org.apache.flink:flink-cep:1.20.1, its `test-jar` and flink-streaming-java in `lib`:
//
//     java -cp 'lib/*' Flink.java 2000 > flink.txt

import java.util.*;
import org.apache.flink.cep.Event;
import org.apache.flink.cep.pattern.*;
import org.apache.flink.cep.pattern.conditions.*;
import org.apache.flink.cep.utils.NFATestHarness;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;

public class Flink {
    static Random random;
    static int steps;
    static StringBuilder text;
    /** Whether all parts of the sequence may be missing. Flink does not come back from loops of such groups. */
    static boolean isEmpty;
    /** Whether it may end with a greedy part, which Flink takes as one that is not. */
    static boolean endsGreedy;

    static char letter() {
        return "abc".charAt(random.nextInt(3));
    }

    static SimpleCondition<Event> has(char letter) {
        return SimpleCondition.of(event -> event.getName().indexOf(letter) >= 0);
    }

    /** Adds a step or a group behind `before`, which is null at the beginning. */
    static Pattern<Event, Event> part(Pattern<Event, Event> before, boolean isGroup) {
        char gap = ">~~*".charAt(random.nextInt(4));
        text.append(text.isEmpty() || text.charAt(text.length() - 1) == '(' ? "" : " ").append(gap);
        if (isGroup) {
            text.append('(');
            boolean wasEmpty = isEmpty;
            Pattern<Event, Event> group = sequence(1 + random.nextInt(2), false);
            if (isEmpty) {
                throw new IllegalArgumentException("a group that may be missing");
            }
            isEmpty = wasEmpty;
            text.append(')');
            Pattern<Event, Event> all = before == null ? Pattern.begin(group)
                : gap == '>' ? before.next(group) : gap == '~' ? before.followedBy(group) : before.followedByAny(group);
            return times(all, true);
        }
        String name = "p" + steps++;
        char letter = letter();
        text.append(letter);
        Pattern<Event, Event> one = before == null ? Pattern.begin(name)
            : gap == '>' ? before.next(name) : gap == '~' ? before.followedBy(name) : before.followedByAny(name);
        return times(one.where(has(letter)), false);
    }

    static Pattern<Event, Event> times(Pattern<Event, Event> part, boolean isGroup) {
        int choice = random.nextInt(8);
        int min = 1 + random.nextInt(2);
        if (choice < 4) {
            if (choice == 0) {
                text.append(":1-1o");
                part = part.optional();
            }
            return part;
        }
        boolean isEndless = choice < 6;
        if (isEndless) {
            text.append(":").append(min).append("-");
            part = min == 1 ? part.oneOrMore() : part.timesOrMore(min);
        } else {
            int max = min + random.nextInt(2);
            text.append(":").append(min).append("-").append(max);
            part = max == min ? part.times(min) : part.times(min, max);
        }
        int between = random.nextInt(4);
        if (between == 0) {
            text.append("s");
            part = part.consecutive();
        } else if (between == 1) {
            text.append("n");
            part = part.allowCombinations();
        }
        if (!isGroup && random.nextInt(4) == 0) {
            text.append("g");
            part = part.greedy();
            endsGreedy = true;
        }
        if (random.nextInt(4) == 0) {
            text.append("o");
            part = part.optional();
        }
        if (isEndless && !isGroup && random.nextInt(4) == 0) {
            char until = letter();
            text.append("u").append(until);
            part = part.until(has(until));
        }
        return part;
    }

    static Pattern<Event, Event> sequence(int length, boolean hasGroups) {
        Pattern<Event, Event> all = null;
        isEmpty = true;
        for (int at = 0; at < length; at++) {
            boolean before = endsGreedy;
            endsGreedy = false;
            all = part(all, hasGroups && random.nextInt(6) == 0);
            boolean isOptional = all.getQuantifier().hasProperty(Quantifier.QuantifierProperty.OPTIONAL);
            isEmpty &= isOptional;
            endsGreedy |= isOptional && before;
        }
        return all;
    }

    public static void main(String[] arguments) throws Exception {
        int count = Integer.parseInt(arguments[0]);
        long seed = arguments.length > 1 ? Long.parseLong(arguments[1]) : 0;
        while (count > 0) {
            random = new Random(seed++);
            steps = 0;
            endsGreedy = false;
            text = new StringBuilder();
            NFATestHarness harness;
            int within = random.nextInt(4) == 0 ? 1 + random.nextInt(6) : 0;
            try {
                Pattern<Event, Event> pattern = sequence(1 + random.nextInt(4), true);
                if (endsGreedy) {
                    continue;
                }
                if (within > 0) {
                    pattern = pattern.within(java.time.Duration.ofMillis(within));
                }
                harness = NFATestHarness.forPattern(pattern).build();
            } catch (MalformedPatternException | IllegalArgumentException rejected) {
                continue;
            }
            StringBuilder records = new StringBuilder();
            TreeSet<String> matches = new TreeSet<>();
            int length = 2 + random.nextInt(6);
            for (int at = 0; at < length; at++) {
                String name = "" + "abcx".charAt(random.nextInt(4)) + (random.nextInt(6) == 0 ? letter() : "");
                records.append(at > 0 ? " " : "").append(name);
                var record = new StreamRecord<>(new Event(at, name, 0), at);
                for (Map<String, List<Event>> match : harness.consumeRecord(record)) {
                    TreeSet<String> taken = new TreeSet<>();
                    match.forEach((step, events) -> events.forEach(event -> taken.add(event.getId() + step)));
                    matches.add(at + "=" + String.join(",", taken));
                }
            }
            System.out.println(text + " | " + within + " | " + records + " | " + String.join(" ", matches));
            count--;
        }
        // Flink's threads would wait for more.
        System.exit(0);
    }
}
