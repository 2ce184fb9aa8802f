package mosquitto

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/packet"
)

// Database holds the parts of a mosquitto.db that matter to a gateway.
type Database struct {
	Retained    []packet.Publish // expiry intervals are the remaining time
	Unsupported []string         // topics of retained messages that are too large or invalid for a gateway
	Queued      int              // messages queued for a client or bridge
}

// The database of Mosquitto 1.6 to 2.x (persist.h) is a header followed by chunks. Each chunk starts with its
// type and length as two 32-bit integers. Integers are big-endian, except IDs and times, which are in host
// byte order.
const (
	databaseMagic = "\x00\xb5\x00mosquitto db" // followed by an unused CRC and the version, 32 bits each
	minVersion    = 5
	maxVersion    = 6

	chunkMessage = 2 // messageHeader, client ID, user, topic, payload, properties
	chunkQueued  = 3
	chunkRetain  = 4 // a message ID

	// maxMessageBytes leaves space for the other fields of the largest message.
	maxMessageBytes = mqtt.MaxPacketBytes + 1<<20
)

// messageHeader is the start of a chunkMessage.
type messageHeader struct {
	ID, Expires                         [8]byte // Expires is a Unix time in seconds, or 0
	Payload                             uint32  // lengths in bytes, as are Client, User and Topic
	PacketID, Client, User, Topic, Port uint16
	QoS, Retain                         byte
}

// storedMessage is a message in the database.
type storedMessage struct {
	packet.Publish
	unsupported, expired bool
}

// ReadDatabase reads a mosquitto.db.
func ReadDatabase(path string) (*Database, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a file", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	d, err := readDatabase(bufio.NewReader(f), time.Now())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return d, nil
}

var errDamaged = errors.New("the database is damaged")

func readDatabase(r *bufio.Reader, now time.Time) (*Database, error) {
	var header struct {
		Magic        [len(databaseMagic)]byte
		CRC, Version uint32
	}
	if err := binary.Read(r, binary.BigEndian, &header); err != nil || string(header.Magic[:]) != databaseMagic {
		return nil, errors.New("this is not a Mosquitto database")
	}
	if header.Version < minVersion || header.Version > maxVersion {
		return nil, fmt.Errorf("the database has format %d; only the formats of Mosquitto 1.6 to 2.0 are supported", header.Version)
	}
	d := new(Database)
	messages := map[[8]byte]*storedMessage{}
	for {
		var chunk struct{ Type, Length uint32 }
		if err := binary.Read(r, binary.BigEndian, &chunk); err == io.EOF {
			return d, nil
		} else if err != nil {
			return nil, errDamaged
		}
		body := make([]byte, min(chunk.Length, maxMessageBytes))
		_, err := io.ReadFull(r, body)
		if _, restErr := io.CopyN(io.Discard, r, int64(chunk.Length)-int64(len(body))); err != nil || restErr != nil {
			return nil, errDamaged
		}
		switch chunk.Type {
		case chunkMessage:
			err = addMessage(messages, body, now)
		case chunkQueued:
			d.Queued++
		case chunkRetain:
			err = d.retain(messages, body)
		}
		if err != nil {
			return nil, err
		}
	}
}

// retain adds the message of a chunkRetain.
func (d *Database) retain(messages map[[8]byte]*storedMessage, id []byte) error {
	if len(id) != 8 {
		return errDamaged
	}
	switch m := messages[[8]byte(id)]; {
	case m == nil || m.expired || bytes.HasPrefix(m.Topic, []byte("$")): // Mosquitto omits its own $SYS topics
	case m.unsupported:
		d.Unsupported = append(d.Unsupported, string(m.Topic))
	default:
		d.Retained = append(d.Retained, m.Publish)
	}
	return nil
}

// addMessage adds the message in a chunkMessage if it has the retain flag. For a large message, body may be
// truncated.
func addMessage(messages map[[8]byte]*storedMessage, body []byte, now time.Time) error {
	var h messageHeader
	n, err := binary.Decode(body, binary.BigEndian, &h)
	if n += int(h.Client) + int(h.User); err != nil || len(body) < n+int(h.Topic) {
		return errDamaged
	}
	if h.Retain == 0 {
		return nil
	}
	topic := body[n : n+int(h.Topic)]
	rest := body[n+int(h.Topic):]
	if h.Payload > mqtt.MaxPacketBytes {
		messages[h.ID] = &storedMessage{Publish: packet.Publish{Topic: bytes.Clone(topic)}, unsupported: true}
		return nil
	}
	if len(rest) < int(h.Payload) {
		return errDamaged
	}
	properties := rest[h.Payload:]
	if len(properties) == 0 {
		properties = []byte{0}
	}
	m := new(storedMessage) // decoded as a PUBLISH without a payload, which encodes properties the same way
	publish := append(append(binary.BigEndian.AppendUint16(nil, h.Topic), topic...), properties...)
	m.unsupported = m.Decode(packet.V5, 0, publish) != nil
	m.Topic = topic
	m.Payload = rest[:h.Payload]
	m.QoS = min(h.QoS, 2)
	m.Retain = true
	if expires := int64(binary.NativeEndian.Uint64(h.Expires[:])); expires != 0 {
		m.expired = expires <= now.Unix()
		m.Properties.SetNumber(packet.MessageExpiryInterval, uint32(min(expires-now.Unix(), math.MaxUint32)))
	}
	messages[h.ID] = m
	return nil
}
