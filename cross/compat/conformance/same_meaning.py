

# Added by cross/compat/conformance of Cistern. The scripts compare packets byte by byte, but in MQTT 5 servers may differ
# in the order of properties, their limits, Reason Strings, the reason code for a message without subscribers (0x10
# or 0), and in a packet with a reason before they close the connection. This code ignores these differences.

NUMBERS = {1: 1, 2: 4, 17: 4, 19: 2, 33: 2, 34: 2, 35: 2, 36: 1, 37: 1, 39: 4, 40: 1, 41: 1, 42: 1}  # sizes of numeric properties
FREE = {31, 33, 34, 39}  # Reason String, Receive Maximum, Topic Alias Maximum, Maximum Packet Size
CONNACK, PUBLISH, PUBACK, PUBREC, DISCONNECT = 2, 3, 4, 5, 14


def _properties(data):
    """Returns the sorted properties at the start of data, and the bytes behind them."""
    end, found = 1 + data[0], []
    rest = data[1:end]
    while rest:
        size = 1 + NUMBERS.get(rest[0], 2 + int.from_bytes(rest[1:3], "big"))
        if rest[0] == 38:  # User Property: two strings
            size += 2 + int.from_bytes(rest[size:size + 2], "big")
        if rest[0] not in FREE:
            found.append(rest[:size])
        rest = rest[size:]
    return sorted(found), data[end:]


def _meaning(packet):
    kind, body = packet[0] >> 4, packet[2:]
    if kind == CONNACK and len(body) > 2:
        return packet[0], body[:2], _properties(body[2:])
    if kind == DISCONNECT:
        return packet[0], body[:1]
    if kind in (PUBACK, PUBREC) and body[2:] == b"\x10":
        return packet[0], body[:2]
    if kind == PUBLISH:
        head = 2 + int.from_bytes(body[:2], "big") + (2 if packet[0] & 6 else 0)
        return packet[0], body[:head], _properties(body[head:])
    return packet[0], body


def start_broker(filename, port, **_):
    """Replaces the function of Mosquitto's suite. Starts a gateway and waits until it listens."""
    broker = subprocess.Popen([os.environ["GATEWAY"], str(port)], stderr=subprocess.PIPE)
    while broker.poll() is None:
        try:
            socket.create_connection(("127.0.0.1", port)).close()
            return broker
        except ConnectionRefusedError:
            time.sleep(0.02)
    raise OSError(broker.stderr.read())


def _receive(sock, size):
    data = b""
    while len(data) < size:
        more = sock.recv(size - len(data))
        if not more:
            break
        data += more
    return data


def _receive_packet(sock):
    packet = _receive(sock, 2)
    if len(packet) < 2 or packet[1] > 127:  # long packets are compared byte by byte
        return packet
    return packet + _receive(sock, packet[1])


def expect_packet(sock, name, expected):
    got = _receive_packet(sock)
    if len(got) == 2 and got[1] > 127:
        got += _receive(sock, len(expected) - 2)
    if not expected and got and got[0] >> 4 in (CONNACK, DISCONNECT) and max(got[2:4]) >= 0x80:
        got = _receive_packet(sock)  # skip the packet with the reason
    if got == expected:
        return True
    try:
        if _meaning(got) == _meaning(expected):
            return True
    except IndexError:
        pass
    packet_matches(name, got, expected)
    raise TestError


def go_offline(sock):
    """Closes a connection, and returns once the server has noticed."""
    sock.shutdown(socket.SHUT_WR)
    while sock.recv(4096):
        pass
    sock.close()
