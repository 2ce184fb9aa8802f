package certs_test

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
)

// handshake connects a client and returns the server's side of the connection.
func handshake(k *certs.Reloader, listener, client *tls.Config) (peer certs.Peer, resumed bool, err error) {
	a, near := net.Pipe()
	far, b := net.Pipe()
	go io.Copy(near, far) // provides buffering, since both sides write at the same time
	go io.Copy(far, near)
	defer near.Close()
	defer far.Close()
	go tls.Client(a, client).Read(make([]byte, 1)) // also reads the session ticket
	peer = k.NewPeer()
	server := tls.Server(b, listener)
	err = server.Handshake()
	state := server.ConnectionState()
	peer.Chain = state.PeerCertificates
	synctest.Wait()
	return peer, state.DidResume, err
}

// A revoked certificate is rejected on open, new and resumed connections. Other certificates stay valid until
// their CA is removed.
func TestRevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := certstest.New(t, "authority")
		files := certs.Server{CAFile: a.File, CRLFile: a.Revoke()}
		files.CertFile, files.KeyFile = a.Issue("gateway")
		k := files.Open()
		listener := k.Config()
		connect := func(name string) (*tls.Config, certs.Peer) {
			cert, key := a.Issue(name)
			c := &tls.Config{RootCAs: a.Pool, ServerName: "localhost", Certificates: []tls.Certificate{certstest.Load(t, cert, key)}, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
			handshake(k, listener, c)
			peer, resumed, err := handshake(k, listener, c)
			if err != nil || !resumed {
				t.Fatalf("%s: got %v, resumed %v", name, err, resumed)
			}
			return c, peer
		}
		thief, stolen := connect("stolen")
		_, other := connect("other")
		a.Revoke(thief.Certificates[0])
		for _, state := range []string{"revoked", "the list is broken later"} {
			time.Sleep(time.Second)
			_, _, err := handshake(k, listener, thief)
			if !errors.Is(err, certs.ErrRevoked) || !errors.Is(stolen.Check(), certs.ErrRevoked) || other.Check() != nil {
				t.Errorf("%s: got %v for a resumed connection, %v for an open one, %v for another device", state, err, stolen.Check(), other.Check())
			}
			os.Truncate(files.CRLFile, 0)
		}
		next := certstest.New(t, "next")
		if err := errors.Join(os.Rename(next.File, files.CAFile), os.Rename(next.Revoke(), files.CRLFile)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if other.Check() == nil {
			t.Error("a connection is still valid after its CA was removed")
		}
	})
}

func TestRevocationFiles(t *testing.T) {
	a := certstest.New(t, "authority")
	cert, key := a.Issue("gateway")
	for _, c := range []struct{ ca, list, want string }{
		{"testdata/ca.pem", "testdata/crl-v1.pem", ""}, // written by `openssl ca -gencrl`
		{a.File, certstest.New(t, "authority").Revoke(), "not signed by a CA in ca_file"},
		{a.File, a.File, "no PEM revocation list"},
	} {
		_, err := certs.Server{CertFile: cert, KeyFile: key, CAFile: c.ca, CRLFile: c.list}.Open().Certificate()
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: got %v, want %q", c.list, err, c.want)
		}
	}
}

// If one of several lists is corrupt or missing, the certificates that it revoked must not become valid
// again.
func TestIncompleteRevocations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, dir := certstest.New(t, "a"), certstest.New(t, "b"), t.TempDir()
		files := certs.Server{CAFile: dir + "/ca.pem", CRLFile: dir + "/crl.pem"}
		files.CertFile, files.KeyFile = a.Issue("gateway")
		cert, key := b.Issue("stolen")
		thief := &tls.Config{RootCAs: a.Pool, ServerName: "localhost", Certificates: []tls.Certificate{certstest.Load(t, cert, key)}}
		join(t, files.CAFile, a.File, b.File)
		whole := string(join(t, files.CRLFile, a.Revoke(), b.Revoke(thief.Certificates[0])))
		second := strings.LastIndex(whole, "-----BEGIN")
		for text, want := range map[string]string{
			whole:                 certs.ErrRevoked.Error(),
			whole[:second]:        certs.ErrNoRevocationList.Error(),
			whole[:second+5]:      certs.ErrNoRevocationList.Error(),
			whole[:len(whole)-40]: "only 1 of its 2",
			whole[:second+30] + "!" + whole[second+30:]: "only 1 of its 2",
			whole[:second] + whole[second+10:]:          "only 1 of its 2",
		} {
			if err := os.WriteFile(files.CRLFile, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			k := files.Open()
			if _, _, err := handshake(k, k.Config(), thief); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q, with the lists\n%s", err, want, text)
			}
		}
	})
}
