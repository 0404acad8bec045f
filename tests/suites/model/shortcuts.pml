/* A model of Raft with the two shortcuts of engine/consensus, for Spin. tests/suites/model.sh
 * checks every reachable state for two properties: no two members commit different entries at one
 * index, and a read's index covers all that any member had committed when the read began.
 *
 * There are no channels. What a leader has sent in its term only grows, so the model keeps the
 * latest, and lets any part of it arrive at any later time, repeatedly or never. The same holds
 * for votes and acknowledgements. A follower's entry arrives when it is durable.
 *
 * It leaves out a second change, loss or read, two candidates in one term, snapshots, leases and the
 * commit index in votes. A loss is known and spares the term, and the member does not vote until it
 * has a leader's whole log.
 *
 * MEMBERS, TERMS, ENTRIES   the bounds; member 0 leads term 1, and has committed index 0 in it
 * OLD, NEW                  the voters before and after the change, as bit masks
 * LOSSES                    1 if a member may lose its log
 * BUG                       0, or a rule to break
 */
#define READ_AT_COMMIT 1
#define ANY_PAIR_CONFIRMS 2
#define ANNOUNCE_UNWRITTEN 3
#define COMMIT_IN_LATER_TERM 4
#define TRUST_LOST_LOG 5

#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define BIT(n) (1 << (n))
#define COUNT(s) (((s) & 1) + ((s) >> 1 & 1) + ((s) >> 2 & 1) + ((s) >> 3 & 1))

/* A log is a number with three bits for each entry: its term, plus CHANGE for the change. */
#define CHANGE 4
#define LENGTH(l) (((l) > 0) + ((l) > 7) + ((l) > 63) + ((l) > 511))
#define UP_TO(l, i) ((l) & (BIT(3 * (i)) - 1))
#define TERM_AT(l, i) ((i) == 0 -> 1 : (l) >> 3 * ((i) - 1) & 3)
#define END(l) (8 * TERM_AT(l, LENGTH(l)) + LENGTH(l))
#define HAS_CHANGE(l) (((l) & 2340) != 0)
#define STARTS(l, prefix) (UP_TO(l, LENGTH(prefix)) == (prefix))

/* Each member's durable state, and sets of members. */
byte term[MEMBERS] = 1;
short disk[MEMBERS];
byte leading = 1, campaigning, recovering, changed;
byte losses;

/* What was sent in each term. */
typedef Sent {
    short entries; /* the log of its candidate or leader, with what is not durable yet */
    byte votes;
    bool won;
    byte commit;
    byte announced[MEMBERS];
    byte acked[MEMBERS]
}
Sent sent[TERMS + 1];

/* The longest log that any member has committed, and so may have shown to a client. */
short shown;

/* The read, and the leader's record of it. */
mtype = { unbegun, asked, pending };
mtype phase = unbegun;
byte needed, asker, read_term, asker_held, read_commit, confirmed, doubt[MEMBERS];

hidden byte k, set;

#define IN(s) (((s) & BIT(n)) != 0)
#define OWN sent[term[n]]
#define VOTERS (IN(changed) -> NEW : OLD)
#define IS_QUORUM(s) (2 * COUNT((s) & VOTERS) > COUNT(VOTERS))
#define SERVES (IN(leading) && TERM_AT(OWN.entries, OWN.commit) == term[n])
#define IS_PAIR(f) (f != n && IS_QUORUM(BIT(n) | BIT(f)) && HAS_CHANGE(OWN.entries) == IN(changed))
#define UNKNOWN 9
#define HELD (IN(recovering) && BUG != TRUST_LOST_LOG -> UNKNOWN : LENGTH(disk[n]))
#define DURABLE LENGTH((BUG == ANNOUNCE_UNWRITTEN -> OWN.entries : disk[n]))

inline commit_up_to(source, i) {
    assert(STARTS(shown, UP_TO(source, i)) || STARTS(UP_TO(source, i), shown));
    shown = MAX(shown, UP_TO(source, i))
}

/* A crash or a step down. A leader's entries that are not durable are gone. */
inline follow(t) {
    if
    :: IN(leading) -> for (k : 0 .. MEMBERS - 1) { OWN.acked[k] = 0 }; OWN.commit = 0
    :: else
    fi;
    leading = leading & ~BIT(n);
    campaigning = campaigning & ~BIT(n);
    term[n] = t
}

inline append(entry) { OWN.entries = OWN.entries | (entry) << 3 * LENGTH(OWN.entries) }

/* Merges states that differ only in what the commit index has overtaken. */
inline forget_below_commit() {
    OWN.acked[k] = MAX(OWN.acked[k], OWN.commit);
    OWN.announced[k] = (OWN.announced[k] > OWN.commit -> OWN.announced[k] : 0)
}

inline answer() {
    set = read_commit;
    for (k : 0 .. MEMBERS - 1) { set = MAX(set, doubt[k]) }
    assert(set >= needed)
}

/* The leader takes the request. It answers at once if the asker makes a quorum with it. */
inline take_request() {
    read_commit = OWN.commit;
    for (k : 0 .. MEMBERS - 1) {
        doubt[k] = (BUG == READ_AT_COMMIT -> 0 : OWN.announced[k])
    }
    confirmed = BIT(n);
    if
    :: read_term == term[n] && asker_held != UNKNOWN &&
        (IS_PAIR(asker) || BUG == ANY_PAIR_CONFIRMS && asker != n) ->
        doubt[asker] = MIN(doubt[asker], asker_held);
        confirmed = BIT(MEMBERS) - 1
    :: else
    fi;
    phase = pending; read_term = term[n]; asker = 0; asker_held = 0
}

/* The steps of member n that concern term t, index i or follower f. */
#define ELECT(t) \
    :: d_step { t <= TERMS && term[n] == t - 1 && !sent[t].votes && IN(VOTERS & ~recovering) -> \
        follow(t); campaigning = campaigning | BIT(n); OWN.entries = disk[n]; OWN.votes = BIT(n) } \
    :: d_step { t <= TERMS && term[n] < t && sent[t].votes -> \
        follow(t); \
        if \
        :: !OWN.won && !IN(recovering) && END(OWN.entries) >= END(disk[n]) -> \
            OWN.votes = OWN.votes | BIT(n) \
        :: else \
        fi }
#define COMMIT_ANNOUNCED(t, i) \
    :: d_step { t <= TERMS && (term[n] == t || BUG == COMMIT_IN_LATER_TERM) && !IN(recovering) \
        && i <= MIN(sent[t].announced[n], LENGTH(disk[n])) && !STARTS(shown, UP_TO(disk[n], i)) \
        && (TERM_AT(disk[n], i) == t || term[n] != t) -> commit_up_to(disk[n], i) }
#define REPLICATE(i) \
    :: d_step { OWN.won && i <= LENGTH(OWN.entries) && (IN(leading) || !IN(OWN.votes)) \
        && (!STARTS(disk[n], UP_TO(OWN.entries, i)) || IS_LED && OWN.acked[n] < i) -> \
        disk[n] = (STARTS(disk[n], UP_TO(OWN.entries, i)) -> disk[n] : UP_TO(OWN.entries, i)); \
        OWN.acked[n] = (IS_LED -> MAX(OWN.acked[n], i) : 0) } \
    :: d_step { IN(leading) && i > OWN.commit && TERM_AT(OWN.entries, i) == term[n] -> \
        set = 0; \
        for (k : 0 .. MEMBERS - 1) { set = set | (OWN.acked[k] >= i) << k } \
        if \
        :: IS_QUORUM(set) -> OWN.commit = i; commit_up_to(OWN.entries, i); \
            for (k : 0 .. MEMBERS - 1) { forget_below_commit() }; skip \
        :: else \
        fi } \
    COMMIT_ANNOUNCED(1, i) COMMIT_ANNOUNCED(2, i) COMMIT_ANNOUNCED(3, i)
#define ANNOUNCE(f) \
    :: d_step { f < MEMBERS && SERVES && IS_PAIR(f) && DURABLE > MAX(OWN.commit, OWN.announced[f]) -> \
        OWN.announced[f] = DURABLE }

/* After the election, `votes` holds only the winner. */
#define WINNER ((OWN.votes > 1) + (OWN.votes > 2) + (OWN.votes > 4))
#define IS_LED (OWN.won && (leading & OWN.votes) && term[WINNER] == term[n])

/* A read can fail only at a leader that has committed less. One that is elected later serves only
 * when it has committed more, by the first property. Paths on which the read cannot fail end. */
#define IS_BEHIND(m, i) ((leading & BIT(m)) && sent[term[m]].commit < (i))
#define ANY_BEHIND(i) (IS_BEHIND(0, i) || IS_BEHIND(1, i) || IS_BEHIND(2, i) || IS_BEHIND(3, i))
#define MAY_FAIL (phase == asked -> ANY_BEHIND(needed) : (leading & sent[read_term].votes))

proctype member(byte n) provided (phase == unbegun || MAY_FAIL) {
end:
    do
    ELECT(2) ELECT(3)
    REPLICATE(1) REPLICATE(2) REPLICATE(3) REPLICATE(4)
    ANNOUNCE(0) ANNOUNCE(1) ANNOUNCE(2) ANNOUNCE(3)
    :: d_step { IN(campaigning) && IS_QUORUM(OWN.votes) ->
        follow(term[n]); leading = leading | BIT(n); OWN.won = true; OWN.votes = BIT(n) }
    :: d_step { IN(leading) && LENGTH(OWN.entries) < ENTRIES -> append(term[n]) }
    :: d_step { IN(leading | campaigning) -> follow(term[n]) }

    /* A leader takes the new list from its own log, and the others from anyone. */
    :: d_step { OLD != NEW && SERVES && LENGTH(OWN.entries) < ENTRIES && !HAS_CHANGE(OWN.entries) ->
        append(CHANGE + term[n]) }
    :: d_step { !IN(changed) && HAS_CHANGE((IN(leading) -> UP_TO(OWN.entries, OWN.commit) : shown)) ->
        changed = changed | BIT(n);
        if
        :: !IN(leading & NEW) -> follow(term[n])
        :: else
        fi }

    /* The amnesia rule: no vote until the member holds the log of a leader again. */
    :: d_step { losses < LOSSES ->
        losses++; follow(term[n]); disk[n] = 0; recovering = BIT(n) }
    :: d_step { IN(recovering) && IS_LED && disk[n] == OWN.entries &&
        TERM_AT(disk[n], LENGTH(disk[n])) == term[n] -> recovering = 0 }

    :: d_step { phase == unbegun && ANY_BEHIND(LENGTH(shown)) ->
        phase = asked; needed = LENGTH(shown); asker = n; read_term = term[n]; asker_held = HELD }
    :: d_step { phase == asked && SERVES && OWN.commit < needed -> take_request() }
    :: d_step { phase == pending && term[n] == read_term && (!IN(confirmed) || HELD < doubt[n]) ->
        confirmed = confirmed | BIT(n); doubt[n] = MIN(doubt[n], HELD) }
    :: d_step { phase == pending && IN(leading) && term[n] == read_term && IS_QUORUM(confirmed) ->
        answer() }
    od
}

init {
    byte n;
    atomic {
        sent[1].won = true; sent[1].votes = 1;
        for (n : 0 .. MEMBERS - 1) { run member(n) }
    }
}
