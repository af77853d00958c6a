"""Two nodes prove to each other that they have the same secret, and refuse everyone else."""

import hmac
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.cluster.peers.handshake import LONGEST, Handshake, HandshakeStage, Peer, peer_key

KEY, OTHER_KEY = b"k" * 32, b"o" * 32
A, B = Peer(0xA, "a:3014"), Peer(0xB, "b:3014")


def pair(
    key: bytes = KEY, other_key: bytes = KEY, a: Peer = A, b: Peer = B, seed: int = 1
) -> tuple[Handshake, Handshake]:
    rng = random.Random(seed)
    return Handshake(a, key, rng, True), Handshake(b, other_key, rng, False)


def talk(connecting: Handshake, accepting: Handshake) -> list[bytes]:
    """Run the handshake to its end, and return the lines of both sides in order."""
    output, line = [], connecting.opening
    sides = [accepting, connecting]
    while line:
        assert line.endswith(b"\n")
        assert line.count(b"\n") == 1
        output.append(line)
        to = sides[(len(output) + 1) % 2]
        if to.stage in (HandshakeStage.WELCOME, HandshakeStage.REFUSED):
            break
        line = to.receive(line[:-1])
    return output


def test_two_nodes_with_the_same_secret_complete_the_handshake() -> None:
    connecting, accepting = pair()
    output = talk(connecting, accepting)
    words = [line.split()[0] for line in output]
    assert words == [b"peer", b"peer", b"prove", b"proof", b"welcome"]
    assert (connecting.stage, connecting.peer) == (HandshakeStage.WELCOME, Peer(0xB, "b:3014"))
    assert (accepting.stage, accepting.peer) == (HandshakeStage.WELCOME, Peer(0xA, "a:3014"))
    assert connecting.refusal is accepting.refusal is None


def test_a_node_with_another_secret_is_refused_and_receives_no_proof() -> None:
    connecting, accepting = pair(other_key=OTHER_KEY)
    output = talk(connecting, accepting)
    assert output[-1] == b"refused the two nodes do not have the same secret\n"
    assert accepting.refusal == "the two nodes do not have the same secret"
    assert connecting.refusal == "the other node says: the two nodes do not have the same secret"
    # The refused node learns no address, and receives no proof from which it could guess the secret
    # offline.
    assert [line.split()[0] for line in output] == [b"peer", b"peer", b"prove", b"refused"]
    assert not any(b"3014" in line for line in output)


@pytest.mark.parametrize("last", [False, True])
def test_a_guessed_proof_is_refused(last: bool) -> None:
    """The connecting side sends two proofs, in ``prove`` and ``welcome``. Both are checked."""
    output = talk(*pair())
    _, accepting = pair()
    for line in (output[0], output[2])[: 1 + last]:
        accepting.receive(line[:-1])
    guess = b"welcome %b x:1" % (b"0" * 64) if last else b"prove " + b"0" * 64
    assert accepting.receive(guess) == b"refused the two nodes do not have the same secret\n"
    assert accepting.peer is None


def test_a_server_without_the_secret_does_not_learn_the_address_of_the_node() -> None:
    connecting, _ = pair()
    first = connecting.opening
    prove = connecting.receive(b"peer 5 %016x %016x %032x" % (0xB, 1, 5))
    guess = b"proof %b b:3014" % (b"0" * 64)
    assert connecting.receive(guess) == b"refused the two nodes do not have the same secret\n"
    assert b"3014" not in first + prove


def test_a_node_refuses_a_connection_from_itself() -> None:
    connecting, accepting = pair(b=A)
    assert talk(connecting, accepting)[-1] == b"refused that is the node itself\n"


def test_another_process_with_the_same_node_id_is_distinguished_by_its_run() -> None:
    """The handshake succeeds, and the duplicate id is dealt with only afterwards. A process without
    the secret therefore cannot pose as a duplicate."""
    connecting, accepting = pair(b=Peer(0xA, "b:3014", 5))
    talk(connecting, accepting)
    assert connecting.peer == Peer(0xA, "b:3014", 5)
    assert accepting.peer == Peer(0xA, "a:3014", 0)


@pytest.mark.parametrize("rest", [b"", b" x", b" %016x %032x" % (0xC, 5), b" \xff some more"])
def test_another_protocol_version_is_refused_with_the_supported_version(rest: bytes) -> None:
    """The rest of the line does not matter, because another version may use another format."""
    for side in pair():
        assert side.receive(b"peer 1" + rest) == b"refused version 5 is spoken here, not 1\n"
        assert side.stage is HandshakeStage.REFUSED


@pytest.mark.parametrize("more", [b" ", b" x", b"0", b" %064x" % 0])
def test_a_first_line_with_trailing_data_is_refused(more: bytes) -> None:
    connecting, accepting = pair()
    response = accepting.receive(connecting.opening[:-1] + more)
    assert response == b"refused that is no line of the handshake\n"


def test_a_replay_of_a_recorded_handshake_is_refused() -> None:
    output = talk(*pair(seed=1))
    _, accepting = pair(seed=2)
    accepting.receive(output[0][:-1])
    assert accepting.receive(output[2][:-1]).startswith(b"refused")
    connecting, _ = pair(seed=3)
    connecting.receive(output[1][:-1])
    assert connecting.receive(output[3][:-1]).startswith(b"refused")


def test_a_reflection_attack_with_two_connections_is_refused() -> None:
    """An attacker without the secret relays lines between two connections of the same node."""
    connecting, accepting = pair(b=Peer(0xA, "a:3014"))
    greeting = connecting.opening[:-1].replace(b"%016x" % 0xA, b"%016x" % 0xC)
    response = accepting.receive(greeting)[:-1]
    assert connecting.receive(response) == b"refused that is the node itself\n"
    # If the attacker also changes the id in the reply, the proof fails, because it covers both
    # first lines.
    connecting, accepting = pair(b=Peer(0xA, "a:3014"))
    greeting = connecting.opening[:-1].replace(b"%016x" % 0xA, b"%016x" % 0xC)
    response = accepting.receive(greeting)[:-1].replace(b"%016x" % 0xA, b"%016x" % 0xC)
    prove = connecting.receive(response)
    assert prove.startswith(b"prove")
    assert accepting.receive(prove[:-1]).startswith(b"refused")


def test_a_proof_that_is_echoed_to_its_sender_is_refused() -> None:
    """An attacker between the two nodes replies with the proof that it has just received."""
    output = talk(*pair())
    connecting, accepting = pair()
    for line in (output[0], output[2]):
        proof = accepting.receive(line[:-1])
    assert proof.startswith(b"proof ")
    response = accepting.receive(proof[:-1].replace(b"proof", b"welcome", 1))
    assert response == b"refused the two nodes do not have the same secret\n"
    assert accepting.peer is None
    prove = connecting.receive(output[1][:-1])
    back = b"proof" + prove[:-1].removeprefix(b"prove") + b" b:3014"
    assert connecting.receive(back) == b"refused the two nodes do not have the same secret\n"


def test_each_step_accepts_only_its_own_keyword() -> None:
    """A valid proof is refused if the line starts with the keyword of another step."""
    for place, word in ((2, b"proof"), (3, b"welcome"), (4, b"proof")):
        output = talk(*pair())
        connecting, accepting = pair()
        for number, line in enumerate(output[:place]):
            (connecting if number % 2 else accepting).receive(line[:-1])
        to: Handshake = connecting if place % 2 else accepting
        line = output[place][:-1].replace(output[place].split()[0], word, 1)
        assert to.receive(line) == b"refused that is no line of the handshake\n"


def test_the_handshake_matches_the_documented_format_byte_for_byte() -> None:
    """The docstring of ``handshake.py`` specifies this format, and older nodes depend on it."""
    said = talk(*pair())
    rng = random.Random(1)
    one = b"peer 5 000000000000000a 0000000000000000 " + rng.randbytes(16).hex().encode()
    other = b"peer 5 000000000000000b 0000000000000000 " + rng.randbytes(16).hex().encode()

    def proof(word: bytes, announced: bytes) -> bytes:
        text = word + b"\n" + one + b"\n" + other + b"\n" + announced
        return hmac.new(KEY, text, "sha256").hexdigest().encode()

    ours, theirs = b"a:3014", b"b:3014"
    assert said == [
        one + b"\n",
        other + b"\n",
        b"prove " + proof(b"prove", b"") + b"\n",
        b"proof " + proof(b"proof", theirs) + b" " + theirs + b"\n",
        b"welcome " + proof(b"welcome", ours) + b" " + ours + b"\n",
    ]


def test_an_address_that_was_changed_in_transit_fails_the_proof() -> None:
    for place, changed in ((4, b"a:3015"), (3, b"b:3015")):
        connecting, accepting = pair()
        output = talk(connecting, accepting)
        connecting, accepting = pair()
        for number, line in enumerate(output[: place + 1]):
            to: Handshake = connecting if number % 2 else accepting
            if number == place:
                line = line.replace(b"a:3014", changed).replace(b"b:3014", changed)
            response = to.receive(line[:-1])
        assert response == b"refused the two nodes do not have the same secret\n"


def test_a_line_after_the_end_of_the_handshake_raises_an_error() -> None:
    connecting, accepting = pair()
    talk(connecting, accepting)
    for side in (connecting, accepting):
        with pytest.raises(ValueError, match="over"):
            side.receive(b"peer")


@given(st.integers(0, 4), st.data())
def test_any_change_to_any_line_fails_the_handshake(place: int, data: st.DataObject) -> None:
    output = talk(*pair())
    connecting, accepting = pair()
    line = output[place][:-1]
    spoiled = bytearray(line)
    how = data.draw(st.sampled_from(["cut", "flip", "more"]))
    at = data.draw(st.integers(0, len(line) - 1))
    if how == "cut":
        del spoiled[at:]
    elif how == "flip":
        spoiled[at] ^= data.draw(st.integers(1, 255))
    else:
        spoiled += data.draw(st.binary(min_size=1, max_size=LONGEST))
    sides = [accepting, connecting]
    for number, one in enumerate(output[:place]):
        sides[number % 2].receive(one[:-1])
    to = sides[place % 2]
    response = to.receive(bytes(spoiled))
    if place == 0 and to.stage is HandshakeStage.GREETED:
        # A changed node id or nonce is detected only when the first proof is checked.
        response = accepting.receive(connecting.receive(response[:-1])[:-1])
    elif place == 1 and to.stage is HandshakeStage.GREETED:
        response = accepting.receive(response[:-1])
        to = accepting
    assert to.stage is HandshakeStage.REFUSED
    assert response == b"" or response.startswith(b"refused ")
    assert to.peer is None


@given(st.binary(max_size=2 * LONGEST))
def test_random_bytes_are_refused(line: bytes) -> None:
    connecting, accepting = pair()
    for side in (connecting, accepting):
        response = side.receive(line)
        assert side.stage is HandshakeStage.REFUSED
        assert response == b"" or response.endswith(b"\n")
        assert len(response) < LONGEST


@pytest.mark.parametrize(
    "line",
    [b"refused x\x1b[31m", b"refused x\r", b"refused " + b"x" * 201, b"peer 9" + b" x" * LONGEST],
)
def test_long_or_unprintable_text_from_an_unauthenticated_peer_is_not_repeated(line: bytes) -> None:
    for side in pair():
        assert side.receive(line) == b"refused that is no line of the handshake\n"
        assert side.refusal == "that is no line of the handshake"


def test_the_key_does_not_appear_in_any_repr() -> None:
    connecting, accepting = pair()
    talk(connecting, accepting)
    for one in (connecting, accepting, connecting.peer):
        assert KEY.decode() not in repr(one)


def test_the_key_derivation_is_stable_and_depends_on_the_secret() -> None:
    assert len(peer_key(b"secret")) == 32
    assert peer_key(b"secret") != peer_key(b"secres")
    # The value is pinned, because nodes with a different cost or salt could not connect.
    assert (
        peer_key(b"secret").hex()
        == "24a45c5af317c5fc2831fa791c264984e5274e7dccb012ad520ff58f44e1c479"
    )
