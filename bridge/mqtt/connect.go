package mqtt

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/quota"
	"cistern/segstore/replica"
)

// maxClientID is the maximum length of a client ID. MQTT 3.1.1 requires servers to accept at least 23 bytes.
const maxClientID = 256

// maxUserName is the maximum length of a user name. Devices built for some cloud services put parameters in
// it.
const maxUserName = 1024

// authTimeout limits the time from a CONNECT to its CONNACK. Most devices give up sooner.
const authTimeout = time.Minute

// connect reads the CONNECT and responds to it. On success, c is the only connection with its session key.
// connect returns the session to restore, or nil if the session is new.
func (c *conn) connect() (*session.State, error) {
	p, err := c.readConnect()
	if err != nil {
		c.reject(err)
		return nil, err
	}
	c.hasConnect.Store(true)
	c.slot.BeginAuth()
	ctx, cancel := context.WithTimeout(c.ctx, authTimeout)
	defer cancel()
	err = c.identify(ctx, p)
	if err == nil {
		err = c.s.admitClient(c)
	}
	if err != nil {
		c.reject(err)
		return nil, err
	}
	c.registerID() // before the session exists, which could make it the owner of an unregistered ID
	s, err := c.acquireSession(ctx, p)
	if err != nil {
		c.reject(err)
		return nil, err
	}
	c.connected(p, s != nil)
	return s, nil
}

// givenUpWait is how long hasGivenUp reads. An end that has already arrived takes no time, but Go does not even try to read
// once a deadline has passed.
const givenUpWait = 5 * time.Millisecond

// hasGivenUp reports whether the CONNECT may have waited, and the client has closed its connection without sending anything else.
func (c *conn) hasGivenUp() bool {
	site := c.s.config.Site
	mayHaveWaited := time.Since(c.clock.lastRead) >= replica.MaxGap || (site != nil && site.WasOutOfTouch(time.Time{}))
	if !mayHaveWaited {
		return false
	}
	c.clock.handshakeDeadline = time.Now().Add(givenUpWait)
	c.clock.fired = true // so that this read sets its deadline
	err := c.in.ReadAhead()
	c.clock.fired = true // and the next one too
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded)
}

// wrongProtocols holds the error messages for other protocols that devices use by mistake. The key is the protocol's
// first byte, decoded as an MQTT packet header.
var wrongProtocols = map[packet.Header]string{
	{Type: 0x1, Flags: 0x6}: "it speaks TLS, but this listener has no encryption (cert_file)",
	{Type: 0x4, Flags: 0x7}: "it speaks HTTP or WebSocket, but this listener expects MQTT over TCP (websocket)",
}

func (c *conn) readConnect() (*packet.Connect, error) {
	h, body, err := c.next()
	if text := wrongProtocols[h]; text != "" {
		return nil, &packet.Error{Reason: packet.ProtocolError, Detail: text}
	}
	if err != nil {
		return nil, err
	}
	if h.Type != packet.TypeConnect {
		return nil, &packet.Error{Reason: packet.ProtocolError, Detail: "the first packet is " + h.Type.String() + ", not CONNECT"}
	}
	p := new(packet.Connect)
	err = p.Decode(body)
	c.version = p.Version
	if err == nil {
		c.bridge = p.Bridge
		if topic := string(p.Will.Topic); isBridgeNotification(topic) {
			c.notificationTopic = topic
		}
		c.mu.Lock()
		c.clientLimits.set(&p.Properties)
		c.mu.Unlock()
	}
	return p, err
}

// identify authenticates the client, and assigns it a client ID if the CONNECT has none.
func (c *conn) identify(ctx context.Context, p *packet.Connect) error {
	if p.Properties.Has(packet.AuthenticationMethod) {
		return &packet.Error{Reason: packet.BadAuthenticationMethod, Detail: "enhanced authentication is not supported"}
	}
	switch {
	case len(p.ClientID) > maxClientID:
		return &packet.Error{Reason: packet.ClientIdentifierNotValid, Detail: "the client id is too long"}
	case len(p.UserName) > maxUserName:
		return &packet.Error{Reason: packet.BadUserNameOrPassword, Detail: "the user name is too long"}
	case len(p.ClientID) == 0 && p.Version != packet.V5 && !p.CleanStart:
		return &packet.Error{Reason: packet.ClientIdentifierNotValid, Detail: "an empty client id requires a clean session"}
	}
	c.setNames(string(p.ClientID), string(p.UserName))
	if err := c.listener.config.checkClientID(c.client); err != nil {
		return err
	}
	if limit := c.s.limits.PayloadBytes; limit > 0 && len(p.Will.Payload) > limit {
		return &packet.Error{Reason: packet.QuotaExceeded, Detail: fmt.Sprintf("its will is larger than max_payload_bytes = %d", limit)}
	}
	if err := c.authenticate(ctx, p); err != nil {
		return err
	}
	if err := c.credentials.Check(c.s.config.Accounts); err != nil {
		return &packet.Error{Reason: packet.NotAuthorized, Detail: err.Error()}
	}
	if c.listener.config.UserAsClientID {
		if c.user == "" {
			return &packet.Error{Reason: packet.NotAuthorized, Detail: "no user name, and this listener needs one as client id (user_as_client_id)"}
		}
		c.setNames(c.user, c.user)
	}
	if c.client == "" {
		c.setNames(AssignedIDPrefix+strings.ToLower(rand.Text()), c.user)
		c.assignedID = true
	}
	c.loadPermissions()
	return nil
}

// AssignedIDPrefix is the prefix of the client IDs that the server assigns to clients that send an empty one.
const AssignedIDPrefix = "auto-"

// checkClientID returns an error if the listener does not allow the client ID from a CONNECT.
func (l *Listener) checkClientID(id string) error {
	if id == "" && l.RequireClientID {
		return &packet.Error{Reason: packet.ClientIdentifierNotValid, Detail: "no client id, and this listener needs one (require_client_id)"}
	}
	if !strings.HasPrefix(cmp.Or(id, AssignedIDPrefix), l.ClientIDPrefix) {
		return &packet.Error{Reason: packet.NotAuthorized, Detail: "its client id does not start with this listener's client_id_prefix"}
	}
	return nil
}

// setNames sets the client ID and user name during authentication. It locks mu, because another goroutine may
// concurrently end the connection and log the names.
func (c *conn) setNames(client, user string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.client = client
	c.user = user
}

func (c *conn) authenticate(ctx context.Context, p *packet.Connect) error {
	name, err := c.readCertificate()
	if err != nil {
		return &packet.Error{Reason: packet.NotAuthorized, Detail: err.Error()}
	}
	if name != "" {
		c.setNames(c.client, name)
		c.certified = true
		c.credentials.UseCertificate(name)
		return nil
	}
	switch l := c.listener; {
	case len(p.UserName) == 0 && l.anonymous: // many devices send an empty name when none is configured
		return nil
	case l.config.Passwords == RejectPasswords:
		return &packet.Error{Reason: packet.NotAuthorized, Detail: `this listener has passwords = "reject"`}
	case !p.HasUserName:
		return &packet.Error{Reason: packet.NotAuthorized, Detail: "no user name, and this listener needs one"}
	case l.ignoresPasswords:
		c.unverified = true
		return nil
	}
	authenticator := c.s.config.Auth
	if authenticator == nil && c.s.config.Accounts != nil {
		authenticator = c.s.config.Accounts.LateAuth()
	}
	if authenticator == nil {
		c.credentials.UseClaim(string(p.UserName))
		return nil // with no users configured, any name is accepted
	}
	c.credentials.UsePassword(c.s.config.Accounts, string(p.UserName))
	err = authenticator.Authenticate(ctx, quota.Network(addressOf(c.net.RemoteAddr())), string(p.UserName), p.Password)
	switch {
	case err == nil:
		c.hasPassword = true
		return nil
	case errors.Is(err, auth.ErrBadCredentials):
		return &packet.Error{Reason: packet.BadUserNameOrPassword, Detail: err.Error()}
	}
	return &packet.Error{Reason: packet.ServerBusy, Detail: err.Error()}
}

// connected sends a successful CONNACK and prepares c to receive further packets.
func (c *conn) connected(p *packet.Connect, present bool) {
	c.in.SetMaxSize(c.s.limits.PacketBytes)
	c.router = c.s.router()
	c.cleanStart = p.CleanStart
	keepAlive := c.effectiveKeepAlive(p)
	c.keepAlive = keepAlive * 3 / 2
	c.trackIfVIP()
	c.clock.handshakeDeadline = time.Time{}
	c.clock.packetSince = time.Time{}
	c.s.count.connects.Inc()
	c.addToRoster(keepAlive, p.HasWill)
	c.s.problems.Recovered(c.client, c.user, c.address())
	c.s.log.Debug("mqtt: client connected", "client", c.client, "remote", c.net.RemoteAddr().String(), "version", p.Version.String())

	ack := packet.Connack{SessionPresent: present}
	if c.version == packet.V5 {
		c.addLimits(&ack.Properties)
		if seconds := uint32(c.advertisedKeepAlive(keepAlive) / time.Second); seconds != uint32(p.KeepAlive) {
			ack.Properties.SetNumber(packet.ServerKeepAlive, seconds)
		}
		if c.noSessionSpace {
			ack.Properties.SetNumber(packet.SessionExpiryInterval, c.expiry)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.skipDisconnect = false
	c.respondLocked(func(b []byte) []byte { return ack.AppendTo(b, c.version) })
	c.flush()
}

// effectiveKeepAlive returns the connection's keep alive: the one in the CONNECT, or the server's limit if that is
// shorter. Only MQTT 5 lets the server override the client's value.
func (c *conn) effectiveKeepAlive(p *packet.Connect) time.Duration {
	requested := time.Duration(p.KeepAlive) * time.Second
	limit := c.s.limits.KeepAlive
	exceedsLimit := limit > 0 && (requested == 0 || requested > limit)
	if p.Version == packet.V5 && exceedsLimit {
		return limit.Truncate(time.Second)
	}
	return requested
}

// addLimits adds the server's limits to an MQTT 5 CONNACK. It omits properties that have their default
// values, such as those for QoS 2, wildcards and retained messages.
func (c *conn) addLimits(props *packet.Properties) {
	limits := &c.s.limits
	props.SetNumber(packet.ReceiveMaximum, uint32(limits.ReceiveMaximum))
	props.SetNumber(packet.MaximumPacketSize, uint32(limits.PacketBytes))
	// A client with a session resends messages when it reconnects. Eclipse Paho for Java resends them with
	// the previous connection's topic aliases and no topic, so clients with a session are not allowed any
	// aliases.
	if c.expiry == 0 {
		props.SetNumber(packet.TopicAliasMaximum, maxTopicAliases)
	}
	if c.assignedID {
		props.SetField(packet.AssignedClientID, []byte(c.client))
	}
}

// isProtocolViolation reports whether r rejects a packet for violating the MQTT specification.
func isProtocolViolation(r packet.Reason) bool {
	switch r {
	case packet.MalformedPacket, packet.ProtocolError, packet.PacketTooLarge, packet.TopicNameInvalid:
		return true
	}
	return false
}

// reject responds to a CONNECT that was not accepted. It sends nothing if the protocol version is unknown, or
// if an MQTT 3 CONNECT is malformed.
func (c *conn) reject(err error) {
	c.reportRejectedConnect(err)
	var perr *packet.Error
	c.mu.Lock()
	defer c.mu.Unlock()
	if !errors.As(err, &perr) {
		c.endLocked(packet.Success, "")
		return
	}
	c.endLocked(perr.Reason, perr.Detail)
	if c.version == 0 || (c.version < packet.V5 && isProtocolViolation(perr.Reason)) {
		return
	}
	c.version = min(max(c.version, packet.V31), packet.V5)
	ack := packet.Connack{Reason: perr.Reason}
	c.respondWithReason(&ack.Properties, perr.Detail, func(b []byte) []byte { return ack.AppendTo(b, c.version) })
	c.flushAndWait()
	c.mu.Unlock()
	linger(c.net, c.s.limits.LingerTimeout, 1)
	c.mu.Lock()
}
