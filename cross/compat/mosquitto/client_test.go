//go:build e2e

package mosquitto

import (
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/websocket"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
)

// connectParams holds the parameters with which a client connects.
type connectParams struct {
	listener       int
	host           string // may be an address that the listener is not bound to
	version        packet.Version
	id             string
	user, password string // "" for none
	cert           string // a key of files.certs, or ""
	maxTLS         uint16 // 0 for the latest TLS version
	persistent     bool
	will           *message
}

// message is a PUBLISH.
type message struct {
	topic, payload string
	qos            byte
	retain         bool
	properties     string // if not empty, used as a user property, the content type and the correlation data
}

func (m message) encodeProperties(p *packet.Properties) {
	if m.properties != "" {
		p.AddUserProperty("unit", m.properties)
		p.SetField(packet.ContentType, []byte(m.properties))
		p.SetField(packet.CorrelationData, []byte(m.properties))
	}
}

// event is something that a client has observed.
type event struct {
	kind   packet.Type // CONNACK, SUBACK, PUBACK (also for PUBREC) or PUBLISH; DISCONNECT if the broker closed the connection
	result string      // unused for PUBLISH
	message
}

func (e event) String() string {
	if e.kind != packet.TypePublish {
		return fmt.Sprint(e.kind, " ", e.result)
	}
	return fmt.Sprintf("PUBLISH %s %q QoS %d retain %t %s", e.topic, e.payload, e.qos, e.retain, e.properties)
}

// syncPayload is the payload prefix of the messages that the harness uses to synchronize with a broker. They
// are not recorded as events.
const syncPayload = "sync "

// client is a connection that acknowledges all deliveries and records events.
type client struct {
	conn    net.Conn
	version packet.Version
	lastID  uint16
	closed  chan struct{}
	changed chan struct{} // signaled after each packet

	mu            sync.Mutex // also serializes writes to conn
	events        []event
	responses     int // number of responses received to this client's requests
	requests      int
	syncs         map[string]bool   // the payloads of sync messages that have arrived
	retainedSyncs map[string]string // the payload of the last retained sync message, by topic
	disconnecting bool
}

func dial(l *listener, port int, f *files, in connectParams) (net.Conn, error) {
	address := net.JoinHostPort(in.host, fmt.Sprint(port))
	conn, err := net.DialTimeout("tcp", address, await.Limit)
	if err != nil {
		return nil, err
	}
	if l.tls != nil {
		config := &tls.Config{RootCAs: f.ca.Pool, ServerName: "localhost", MaxVersion: in.maxTLS}
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return new(f.certs[in.cert]), nil }
		return tls.Client(conn, config), nil
	}
	if !l.websocket {
		return conn, nil
	}
	config, err := websocket.NewConfig("ws://"+address+"/mqtt", "http://"+address)
	if err != nil {
		return nil, err
	}
	config.Protocol = []string{"mqtt"}
	ws, err := websocket.NewClient(config, conn)
	if err != nil {
		conn.Close()
		return nil, err
	}
	ws.PayloadType = websocket.BinaryFrame
	return ws, nil
}

// connect connects and authenticates. It returns a nil client if the connection was rejected at any layer.
func connect(l *listener, port int, f *files, in connectParams) (*client, event) {
	rejected := event{kind: packet.TypeConnack, result: "rejected"}
	conn, err := dial(l, port, f, in)
	if err != nil {
		return nil, rejected
	}
	_ = conn.SetDeadline(time.Now().Add(await.Limit))
	_, _ = conn.Write(in.packet()) // the read below reports any error
	reader := packet.NewReader(conn, packet.MaxRemainingLength, nil)
	var ack packet.Connack
	if h, body, err := reader.Next(); err != nil || h.Type != packet.TypeConnack || ack.Decode(in.version, body) != nil || ack.Reason != packet.Success {
		conn.Close()
		return nil, rejected
	}
	_ = conn.SetDeadline(time.Time{})
	c := &client{conn: conn, version: in.version, closed: make(chan struct{}), changed: make(chan struct{}, 1),
		syncs: map[string]bool{}, retainedSyncs: map[string]string{}}
	go c.read(reader)
	return c, event{kind: packet.TypeConnack, result: fmt.Sprint("accepted, session ", ack.SessionPresent)}
}

func (c connectParams) packet() []byte {
	p := packet.Connect{Version: c.version, ClientID: []byte(c.id), CleanStart: !c.persistent,
		HasUserName: c.user != "", UserName: []byte(c.user), HasPassword: c.password != "", Password: []byte(c.password)}
	if c.persistent && c.version == packet.V5 {
		p.Properties.SetNumber(packet.SessionExpiryInterval, 3600)
	}
	if w := c.will; w != nil {
		p.HasWill, p.Will = true, packet.Will{Topic: []byte(w.topic), Payload: []byte(w.payload), QoS: w.qos, Retain: w.retain}
	}
	return p.AppendTo(nil)
}

func (c *client) read(in *packet.Reader) {
	defer close(c.closed)
	defer c.conn.Close()
	for {
		h, body, err := in.Next()
		c.mu.Lock()
		if err == nil {
			err = c.handle(h, body)
		}
		if err != nil && !c.disconnecting {
			c.events = append(c.events, event{kind: packet.TypeDisconnect})
		}
		c.mu.Unlock()
		chans.Wake(c.changed)
		if err != nil {
			return
		}
	}
}

// handle processes an incoming packet. The caller must hold mu.
func (c *client) handle(h packet.Header, body []byte) error {
	var ack packet.Ack
	switch h.Type {
	case packet.TypePublish:
		return c.receive(h, body)
	case packet.TypeSuback:
		var p packet.Suback
		c.responses++
		err := p.Decode(c.version, body)
		c.events = append(c.events, event{kind: h.Type, result: fmt.Sprint(p.Reasons)})
		return err
	case packet.TypePingresp, packet.TypeUnsuback, packet.TypePubcomp:
		c.responses++
		return nil
	case packet.TypePuback, packet.TypePubrec, packet.TypePubrel:
		if err := ack.Decode(c.version, body); err != nil {
			return err
		}
	default:
		return fmt.Errorf("got %s", h.Type)
	}
	if h.Type == packet.TypePubrel {
		return c.ack(packet.TypePubcomp, ack.PacketID)
	}
	if ack.PacketID != syncID {
		c.events = append(c.events, event{kind: packet.TypePuback, result: ack.Reason.String()})
	}
	if h.Type == packet.TypePubrec && !ack.Reason.Failed() {
		return c.ack(packet.TypePubrel, ack.PacketID)
	}
	c.responses++
	return nil
}

func (c *client) receive(h packet.Header, body []byte) error {
	var p packet.Publish
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	m := message{topic: string(p.Topic), payload: string(p.Payload), qos: p.QoS, retain: p.Retain}
	for name, value := range p.Properties.UserProperties() {
		m.properties += fmt.Sprintf("%s=%s ", name, value)
	}
	m.properties += string(p.Properties.Field(packet.ContentType)) + string(p.Properties.Field(packet.CorrelationData))
	if strings.HasPrefix(m.payload, syncPayload) {
		c.syncs[m.payload] = true
		if m.retain {
			c.retainedSyncs[m.topic] = m.payload
		}
	} else {
		c.events = append(c.events, event{kind: packet.TypePublish, message: m})
	}
	if p.QoS == 0 {
		return nil
	}
	return c.ack(map[byte]packet.Type{1: packet.TypePuback, 2: packet.TypePubrec}[p.QoS], p.PacketID)
}

func (c *client) ack(t packet.Type, id uint16) error {
	_, err := c.conn.Write(packet.AppendAck(nil, c.version, t, id, packet.Success))
	return err
}

// send writes packets and waits for the given number of responses, or for the connection to close. It returns
// false on timeout.
func (c *client) send(packets []byte, responses int) bool {
	c.mu.Lock()
	c.requests += responses
	_, _ = c.conn.Write(packets) // the read loop reports any error
	c.mu.Unlock()
	return c.await(func() bool { return c.responses >= c.requests })
}

// responseTimeout is how long a client waits for an expected packet from a broker.
var responseTimeout = await.Limit

// await waits until condition is true or the connection closes, and returns false on timeout. It calls
// condition with mu held.
func (c *client) await(condition func() bool) bool {
	timeout := time.After(responseTimeout)
	for {
		c.mu.Lock()
		ok := condition()
		c.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-c.closed:
			return true
		case <-timeout:
			return false
		case <-c.changed:
		}
	}
}

// ping waits until the broker has processed all earlier packets, and the client has processed everything that
// the broker sent before its response.
func (c *client) ping() bool { return c.send(packet.AppendPingreq(nil), 1) }

const syncID = 0xffff // the packet id of a sync message

// publish sends messages in a single write and waits for their acknowledgments.
func (c *client) publish(all ...message) bool {
	var packets []byte
	responses := 0
	for _, m := range all {
		p := packet.Publish{Topic: []byte(m.topic), Payload: []byte(m.payload), QoS: m.qos, Retain: m.retain}
		if m.qos > 0 {
			c.lastID++
			p.PacketID = c.lastID
			responses++
		}
		if strings.HasPrefix(m.payload, syncPayload) {
			p.PacketID = syncID
		}
		m.encodeProperties(&p.Properties)
		packets = p.AppendTo(packets, c.version)
	}
	return c.send(packets, responses) && c.ping()
}

func (c *client) subscribe(filter string, options packet.Options) bool {
	c.lastID++
	p := packet.Subscribe{PacketID: c.lastID}
	p.Add(filter, options)
	return c.send(p.AppendTo(nil, c.version), 1)
}

func (c *client) unsubscribe(filter string) bool {
	c.lastID++
	p := packet.Unsubscribe{PacketID: c.lastID}
	p.Add(filter)
	return c.send(p.AppendTo(nil, c.version), 1)
}

// disconnect closes the connection and waits for the broker to close its side. If no DISCONNECT is sent, the
// broker publishes the will.
func (c *client) disconnect(graceful bool) bool {
	c.mu.Lock()
	c.disconnecting = true
	if half, ok := c.conn.(interface{ CloseWrite() error }); ok && !graceful {
		_ = half.CloseWrite()
	} else {
		_, _ = c.conn.Write((&packet.Disconnect{}).AppendTo(nil, c.version))
	}
	c.mu.Unlock()
	return c.await(func() bool { return false })
}

// take returns the events since the previous call and clears them.
func (c *client) take() (all []event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	all, c.events = c.events, nil
	return all
}

// retainedSync returns the payload of the last retained sync message on a topic, without syncPayload.
func (c *client) retainedSync(topic string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.TrimPrefix(c.retainedSyncs[topic], syncPayload)
}
