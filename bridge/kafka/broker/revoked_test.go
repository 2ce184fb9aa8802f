package broker

import (
	"crypto/tls"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// A connection is closed when its user, password or certificate is revoked. Other users stay connected.
func TestRevokedCredentialsCloseConnection(t *testing.T) {
	t.Parallel()
	var accounts accountMap
	a, seen := certstest.New(t, "authority"), &problems{}
	c := Config{Auth: passwords{"plain": "x", "scram": "x", "other": "x"}, Problems: seen, Accounts: &accounts}
	c.Listener.Server = certs.Server{CAFile: a.File, CRLFile: a.Revoke(), ClientCertificate: certs.Optional}
	c.Listener.CertFile, c.Listener.KeyFile = a.Issue("gateway")
	s, address := serve(t, c)
	pairOf := func(name string) tls.Certificate {
		cert, key := a.Issue(name)
		return certstest.Load(t, cert, key)
	}
	with := func(pairs ...tls.Certificate) kgo.Opt {
		return kgo.DialTLSConfig(&tls.Config{RootCAs: a.Pool, Certificates: pairs})
	}
	revoked, removed := pairOf("revoked"), pairOf("removed")
	for _, options := range [][]kgo.Opt{
		{with(revoked)}, {with(removed)},
		{with(), kgo.SASL(plain.Auth{User: "plain", Pass: "x"}.AsMechanism())},
		{with(), kgo.SASL(scram.Auth{User: "scram", Pass: "x"}.AsSha512Mechanism())},
		{with(), kgo.SASL(plain.Auth{User: "other", Pass: "x"}.AsMechanism())},
	} {
		if _, err := newKafkaClient(t, address, options...).SeedBrokers()[0].Request(await.Context(t), kmsg.NewPtrApiVersionsRequest()); err != nil {
			t.Fatal(err)
		}
	}
	a.Revoke(revoked)
	accounts.Store("removed", auth.Account{Removed: true})
	accounts.Store("plain", auth.Account{})
	accounts.Store("scram", auth.Account{PasswordID: 2})
	await.True(t, func() bool { return s.Clients() == 1 }, "all connections but one to close")
	if _, err := topics(t, address, with(removed)); err == nil {
		t.Error("the certificate of a removed user is accepted")
	}
	if !seen.has(problem.AccessRevoked) {
		t.Error("the closed connections were not reported")
	}
}

// revokedPermissions grants read permission only the first time it is checked.
type revokedPermissions struct {
	ownStream
	checks *atomic.Int32
}

func (r revokedPermissions) MayReceiveAll(string, ...string) bool { return r.checks.Add(1) == 1 }

// A Fetch request can wait for half a minute. It gets no records if the permission is revoked in the
// meantime.
func TestWaitingFetchLosesPermission(t *testing.T) {
	t.Parallel()
	s := newTestServer(t)
	s.cfg.Routes = func() []record.Route { return nil }
	c := &client{}
	c.auth.identity.Store(&identity{permissions: revokedPermissions{checks: new(atomic.Int32)}})
	f := &fetch{server: s.Server, client: c, minBytes: 1, maxBytes: 1 << 20}
	f.open([]*fetchPartition{{id: metadata.PartitionID{Stream: testStream}, epoch: -1, maxBytes: 1 << 20}})
	c.readCache.since = c.readCache.since.Add(-2 * readCacheTTL)
	s.append(0, 1, 10, 1)
	s.commit(0)
	f.read(t.Context())
	if p := f.partitions[0]; p.code != kerr.TopicAuthorizationFailed.Code || p.bytes > 0 {
		t.Errorf("got code %d and %d bytes, want a rejection", p.code, p.bytes)
	}
}

// accountMap holds an auth.Account for each user. Initially, every name is a user.
type accountMap struct {
	auth.Accounts
	sync.Map
}

func (m *accountMap) Account(user string) auth.Account {
	account, _ := m.LoadOrStore(user, auth.Account{PasswordID: 1})
	return account.(auth.Account)
}
