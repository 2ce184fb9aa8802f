package broker

import (
	"bytes"
	"context"
	"crypto/pbkdf2"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// passwords maps user names to passwords. It implements Authenticator.
type passwords map[string]string

func (p passwords) Authenticate(_ context.Context, _ netip.Addr, user string, password []byte) error {
	if want, ok := p[user]; !ok || want != string(password) {
		return auth.ErrBadCredentials
	}
	return nil
}

func (p passwords) Has(user string) bool { return p[user] != "" }
func (passwords) Problem() error         { return nil }

func (p passwords) SCRAM(user string) auth.SCRAMKeys {
	keys := auth.SCRAMKeys{Salt: []byte("salt of " + user), Iterations: 4096}
	if p.Has(user) {
		salted, _ := pbkdf2.Key(sha512.New, p[user], keys.Salt, keys.Iterations, sha512.Size)
		keys.StoredKey, keys.ServerKey = auth.DeriveSCRAMKeys(salted)
	}
	return keys
}

// problems collects the problems reported to the operator.
type problems struct {
	mu  sync.Mutex
	all []problem.Problem
}

func (p *problems) Report(t problem.Problem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.all = append(p.all, t)
}

func (*problems) Recovered(string, string, string) {}

func (p *problems) has(kind string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.all, func(t problem.Problem) bool { return t.Kind == kind })
}

// serve starts a server with two streams.
func serve(t *testing.T, c Config) (*Server, string) {
	t.Helper()
	c.Listener.Address = "127.0.0.1:0"
	image := metadata.NewImage()
	image.Members[1] = metadata.Member{ID: 1}
	for _, name := range []string{"plant", "secret"} {
		image.Streams[name] = &metadata.StreamState{Config: metadata.DefaultStreamConfig(name), Partitions: []metadata.PartitionState{{Leader: 1}}}
	}
	c.Image, c.Self = func() *metadata.Image { return image }, func() metadata.NodeID { return 1 }
	c.CreateStream = func(context.Context, metadata.StreamConfig, string, netip.Addr) error { return nil }
	c.Producers = func(metadata.PartitionID) ([]replica.ActiveProducer, bool) { return nil, true }
	c.Logger = slog.New(slog.DiscardHandler)
	s := New(c)
	run(t, s)
	return s, s.Addr().String()
}

// topics returns the topics that a client sees.
func topics(t *testing.T, address string, options ...kgo.Opt) ([]string, error) {
	t.Helper()
	client := newKafkaClient(t, address, append(options, kgo.RequestRetries(0))...)
	defer client.Close()
	list, err := kadm.NewClient(client).ListTopics(await.Context(t))
	return list.Names(), err
}

func TestAuth(t *testing.T) {
	users := passwords{"adam": "apple", "a,b=c": "comma"}
	seen := &problems{}
	_, address := serve(t, Config{Auth: users, Problems: seen})
	asSCRAM := func(user, password string) sasl.Mechanism {
		return scram.Auth{User: user, Pass: password}.AsSha512Mechanism()
	}
	for name, c := range map[string]struct {
		mechanism sasl.Mechanism
		want      error
	}{
		"PLAIN":                    {plain.Auth{User: "adam", Pass: "apple"}.AsMechanism(), nil},
		"PLAIN, wrong password":    {plain.Auth{User: "adam", Pass: "pear"}.AsMechanism(), kerr.SaslAuthenticationFailed},
		"PLAIN, unknown user":      {plain.Auth{User: "eve", Pass: "x"}.AsMechanism(), kerr.SaslAuthenticationFailed},
		"PLAIN for another user":   {plain.Auth{Zid: "eve", User: "adam", Pass: "apple"}.AsMechanism(), kerr.SaslAuthenticationFailed},
		"SCRAM":                    {asSCRAM("adam", "apple"), nil},
		"SCRAM, name with , and =": {asSCRAM("a,b=c", "comma"), nil},
		"SCRAM, wrong password":    {asSCRAM("adam", "pear"), kerr.SaslAuthenticationFailed},
		"SCRAM, unknown user":      {asSCRAM("eve", "apple"), kerr.SaslAuthenticationFailed},
		"weak mechanism":           {scram.Auth{User: "adam", Pass: "apple"}.AsSha256Mechanism(), kerr.UnsupportedSaslMechanism},
		"no authentication":        {nil, io.EOF},
	} {
		t.Run(name, func(t *testing.T) {
			var options []kgo.Opt
			if c.mechanism != nil {
				options = append(options, kgo.SASL(c.mechanism))
			}
			names, err := topics(t, address, options...)
			if c.want == nil && (err != nil || len(names) != 2) {
				t.Errorf("got topics %v, %v", names, err)
			}
			if c.want != nil && !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
	if !seen.has(problem.DevicesRejected) {
		t.Error("the rejected clients were not reported")
	}
}

// Old clients repeat their nonce in the final message. A nonce from another exchange is rejected.
func TestSCRAMNonce(t *testing.T) {
	users := passwords{"adam": "apple"}
	salted, _ := pbkdf2.Key(sha512.New, "apple", users.SCRAM("adam").Salt, 4096, sha512.Size)
	for nonce, want := range map[string]bool{"%s": true, "mine%s": true, "%s,": false, "mine": false} {
		var s scramExchange
		first, err := s.first([]byte("n,,n=adam,r=mine"), users.SCRAM)
		if err != nil {
			t.Fatal(err)
		}
		text := "c=biws,r=" + strings.Replace(nonce, "%s", s.nonce, 1)
		proof := auth.HMACSHA512(salted, "Client Key")
		storedKey := sha512.Sum512(proof)
		subtle.XORBytes(proof, proof, auth.HMACSHA512(storedKey[:], "n=adam,r=mine,"+string(first)+","+text))
		_, ok, err := s.final([]byte(text + ",p=" + base64.StdEncoding.EncodeToString(proof)))
		if ok != want || (err == nil) != want {
			t.Errorf("nonce %q: got %v, %v; want %v", nonce, ok, err, want)
		}
	}
}

// If no users are defined, any local client may connect, with or without a name.
func TestAuthWithoutUsers(t *testing.T) {
	_, address := serve(t, Config{})
	for _, options := range [][]kgo.Opt{nil, {kgo.SASL(plain.Auth{User: "any", Pass: "x"}.AsMechanism())}} {
		if names, err := topics(t, address, options...); err != nil || len(names) != 2 {
			t.Errorf("got topics %v, %v", names, err)
		}
	}
}

// A client certificate identifies the user, so no password is needed.
func TestAuthWithCertificate(t *testing.T) {
	a := certstest.New(t, "authority")
	c := Config{Auth: passwords{}, Access: ownStream{}, Routes: streamRoutes}
	c.Listener.Server = certs.Server{CAFile: a.File, ClientCertificate: certs.Required, CertificateUser: certs.CommonName}
	c.Listener.CertFile, c.Listener.KeyFile = a.Issue("gateway")
	_, address := serve(t, c)
	certFile, keyFile := a.Issue("plant")
	config, err := certs.Client{Enabled: true, CAFile: a.File, CertFile: certFile, KeyFile: keyFile}.Load()
	if err != nil {
		t.Fatal(err)
	}
	if names, err := topics(t, address, kgo.DialTLSConfig(config)); err != nil || !slices.Equal(names, []string{"plant"}) {
		t.Errorf("got topics %v, %v; want plant", names, err)
	}
	config.GetClientCertificate, config.Certificates = nil, nil
	if names, err := topics(t, address, kgo.DialTLSConfig(config)); err == nil {
		t.Errorf("without a certificate: got topics %v, want an error", names)
	}
}

// ownStream is an ACL that lets each user access the topics under its own name.
type ownStream struct{ user string }

func (ownStream) Permissions(user, _ string) auth.Permissions { return ownStream{user} }
func (ownStream) Problem() error                              { return nil }
func (o ownStream) MayPublish(topic string) bool              { return o.MayPublishAll(topic) }
func (o ownStream) MayReceive(topic string) bool              { return o.MayPublishAll(topic) }
func (ownStream) IsUnrestricted() bool                        { return false }
func (ownStream) IsEmpty() bool                               { return false }
func (o ownStream) MaySubscribe(filter string) bool           { return o.MayPublishAll(filter) }
func (o ownStream) MayPublishAll(filter string) bool {
	return o.user == "root" || filter == o.user+"/#"
}
func (o ownStream) MayReceiveAll(filter string, _ ...string) bool { return o.MayPublishAll(filter) }

func streamRoutes() []record.Route {
	return []record.Route{{Filter: "plant/#", Stream: "plant"}, {Filter: "#", Stream: "secret"}}
}

// Clients see the streams that they may read, and those streams' producers. Only users who may publish to
// every topic can create streams.
func TestPermissions(t *testing.T) {
	_, address := serve(t, Config{Auth: passwords{"plant": "p", "root": "p", "eve": "p"}, Access: ownStream{}, Routes: streamRoutes})
	for user, want := range map[string][]string{"plant": {"plant"}, "root": {"plant", "secret"}, "eve": nil} {
		login := kgo.SASL(plain.Auth{User: user, Pass: "p"}.AsMechanism())
		if names, err := topics(t, address, login); err != nil || !slices.Equal(names, want) {
			t.Errorf("%s sees %v, %v; want %v", user, names, err, want)
		}
		client := newKafkaClient(t, address, login)
		_, err := kadm.NewClient(client).CreateTopic(await.Context(t), 1, 1, nil, "new")
		if mayCreate := err == nil; mayCreate != (user == "root") {
			t.Errorf("%s creates a topic: %v", user, err)
		}
		if user == "root" {
			continue
		}
		producers := kmsg.NewPtrDescribeProducersRequest()
		producers.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: "secret", Partitions: []int32{0}}}
		response, err := client.Broker(1).Request(await.Context(t), producers)
		if err != nil || response.(*kmsg.DescribeProducersResponse).Topics[0].Partitions[0].ErrorCode != kerr.TopicAuthorizationFailed.Code {
			t.Errorf("%s asks for the producers of a stream that it may not read: %+v, %v", user, response, err)
		}
	}
}

// allButSecret permits every topic except secret/#.
type allButSecret struct{ auth.Permissions }

func (allButSecret) MayReceiveAll(_ string, except ...string) bool {
	return slices.Contains(except, "secret/#")
}

// Reading a stream does not require permission for topics that an earlier route sends elsewhere.
func TestPermissionsWithEarlierRoute(t *testing.T) {
	secret, rest := record.Route{Filter: "secret/#", Stream: "secret"}, record.Route{Filter: "#", Stream: "rest"}
	if !mayReceiveRouted(allButSecret{}, []record.Route{secret, rest}, "rest") {
		t.Error("the user may not read a stream without secret topics")
	}
	if mayReceiveRouted(allButSecret{}, []record.Route{rest, secret}, "rest") {
		t.Error("the user may read a stream with secret topics")
	}
	if mayReceiveRouted(allButSecret{}, []record.Route{secret, rest, {Filter: "#", Stream: "unrouted"}}, "unrouted") {
		t.Error("the user may read a stream that has a route only for subscribers")
	}
}

// A command can have any topic, regardless of the routes.
func TestPermissionsForCommands(t *testing.T) {
	routes := []record.Route{{Filter: "secret/#", Stream: "secret"}, {Filter: "#", Stream: metadata.CommandsStream}}
	if mayReceiveRouted(allButSecret{}, routes, metadata.CommandsStream) {
		t.Error("a user without permission for secret/# may read the commands")
	}
}

// raw is a client connection that is free to violate the protocol.
type raw struct {
	t *testing.T
	net.Conn
}

func dialRaw(t *testing.T, address string) raw {
	t.Helper()
	nc, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	return raw{t, nc}
}

// send sends a request.
func (r raw) send(req kmsg.Request) {
	r.t.Helper()
	if _, err := r.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 7)); err != nil {
		r.t.Fatal(err)
	}
}

// frame returns the next response or SASL message, or nil if the connection was closed.
func (r raw) frame() []byte {
	size := make([]byte, 4)
	if _, err := io.ReadFull(r, size); err != nil {
		return nil
	}
	b := make([]byte, binary.BigEndian.Uint32(size))
	if _, err := io.ReadFull(r, b); err != nil {
		r.t.Fatal(err)
	}
	return b
}

func handshake(version int16) *kmsg.SASLHandshakeRequest {
	req := kmsg.NewPtrSASLHandshakeRequest()
	req.Version, req.Mechanism = version, "PLAIN"
	return req
}

// kafka-python 2.0 sends SASL messages without wrapping them in requests.
func TestAuthWithRawMessages(t *testing.T) {
	_, address := serve(t, Config{Auth: passwords{"adam": "a"}})
	message := func(text string) []byte {
		return append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...)
	}
	metadataRequest := kmsg.NewPtrMetadataRequest()
	for text, valid := range map[string]bool{"\x00adam\x00a": true, "\x00adam\x00b": false, "": false} {
		r := dialRaw(t, address)
		r.send(handshake(0))
		if r.frame() == nil {
			t.Fatal("no response to SaslHandshake")
		}
		if _, err := r.Write(message(text)); err != nil {
			t.Fatal(err)
		}
		response := r.frame()
		if !valid {
			if response != nil {
				t.Errorf("%q: got a response, want the connection closed", text)
			}
			continue
		}
		if response == nil || len(response) > 0 {
			t.Errorf("%q: got %q, want an empty message", text, response)
		}
		r.send(metadataRequest)
		if !bytes.Contains(r.frame(), []byte("plant")) {
			t.Error("no topics after authentication")
		}
	}
}

// Connections from applications that speak another protocol are reported to the operator.
func TestOtherProtocolsAreReported(t *testing.T) {
	a := certstest.New(t, "authority")
	var encrypted Listener
	encrypted.CertFile, encrypted.KeyFile = a.Issue("gateway")
	request := string(kmsg.NewRequestFormatter().AppendRequest(nil, kmsg.NewPtrMetadataRequest(), 7))
	for _, c := range []struct {
		listener      Listener
		message, want string
	}{
		{Listener{}, "GET / HTTP/1.1\r\n\r\n", "does not speak Kafka"},
		{encrypted, request, "speaks Kafka without encryption"},
	} {
		seen := &problems{}
		_, address := serve(t, Config{Listener: c.listener, Auth: passwords{}, Problems: seen})
		r := dialRaw(t, address)
		if _, err := r.Write([]byte(c.message)); err != nil {
			t.Fatal(err)
		}
		await.True(t, func() bool { return seen.has(problem.DevicesRejected) }, "a report")
		if got := seen.all[0].Reason; !strings.Contains(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// Requests sent in the wrong order are rejected.
func TestAuthInWrongOrder(t *testing.T) {
	_, address := serve(t, Config{Auth: passwords{"adam": "a"}})
	authenticate := kmsg.NewPtrSASLAuthenticateRequest()
	authenticate.SASLAuthBytes = []byte("\x00adam\x00a")
	code := func(b []byte) int16 { return int16(binary.BigEndian.Uint16(b[4:])) } // follows the correlation ID
	r := dialRaw(t, address)
	r.send(authenticate)
	if got := code(r.frame()); got != kerr.IllegalSaslState.Code {
		t.Errorf("SaslAuthenticate first: code %d", got)
	}
	r.send(handshake(1))
	r.frame()
	r.send(handshake(1))
	if got := code(r.frame()); got != kerr.IllegalSaslState.Code {
		t.Errorf("second SaslHandshake: code %d", got)
	}
	r.send(authenticate)
	if got := code(r.frame()); got != 0 {
		t.Errorf("correct password: code %d", got)
	}
	r.send(authenticate)
	if got := code(r.frame()); got != kerr.IllegalSaslState.Code {
		t.Errorf("second authentication: code %d", got)
	}

	large := dialRaw(t, address)
	large.send(handshake(1))
	large.frame()
	authenticate.SASLAuthBytes = make([]byte, maxSaslBytes)
	large.send(authenticate)
	if large.frame() != nil {
		t.Error("a large request was served before authentication")
	}
}

// Idle connections and wrong passwords from one address don't lock out clients at another.
func TestFloods(t *testing.T) {
	seen := &problems{}
	_, address := serve(t, Config{Auth: passwords{"adam": "a"}, Problems: seen})
	login := kgo.SASL(plain.Auth{User: "adam", Pass: "a"}.AsMechanism())
	for range 2 * maxUnauthenticated {
		dialRaw(t, address)
	}
	await.True(t, func() bool { return seen.has(problem.QuotaExceeded) }, "the limit to be reached")
	from := func(ip string) kgo.Opt {
		return kgo.Dialer((&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}).DialContext)
	}
	if _, err := topics(t, address, login, from("127.0.0.2")); err != nil {
		t.Errorf("during a flood of idle connections: %v", err)
	}
	for range failureBurst + 10 {
		r := dialRaw(t, address)
		r.send(kmsg.NewPtrMetadataRequest())
		r.frame()
	}
	if _, err := topics(t, address, login); err == nil {
		t.Errorf("an address with %d failures can still connect", failureBurst)
	}
	if _, err := topics(t, address, login, from("127.0.0.2")); err != nil {
		t.Errorf("while another address has many failures: %v", err)
	}
}
