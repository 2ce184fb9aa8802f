package sitekey

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

func generate(t testing.TB) Key {
	t.Helper()
	k, err := Generate()
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func TestSaveAndLoad(t *testing.T) {
	path := filepath.Join(t.TempDir(), "site.key")
	k := generate(t)
	if err := k.Save(path); err != nil {
		t.Fatal(err)
	}
	got, err := Load(path)
	if err != nil || !got.Equal(k) {
		t.Fatalf("Load returned a different key or an error: %v", err)
	}
	if st, _ := os.Stat(path); st.Mode().Perm() != 0o600 {
		t.Errorf("mode %04o, want 0600", st.Mode().Perm())
	}
	if entries, _ := os.ReadDir(filepath.Dir(path)); len(entries) != 1 {
		t.Errorf("%d files in the directory, want 1", len(entries))
	}
	if err := generate(t).Save(path); !errors.Is(err, fs.ErrExist) {
		t.Errorf("second Save: %v, want fs.ErrExist", err)
	}
	if again, _ := Load(path); !again.Equal(k) {
		t.Error("the second Save changed the key")
	}
}

func TestLoadChecksMode(t *testing.T) {
	for _, mode := range []os.FileMode{0o644, 0o604, 0o602, 0o700} {
		path := filepath.Join(t.TempDir(), "site.key")
		if err := generate(t).Save(path); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		if _, err := Load(path); err == nil || !strings.Contains(err.Error(), "chmod 600 "+path) {
			t.Errorf("mode %04o: %v, want the chmod command", mode, err)
		}
	}
	if _, err := Load(t.TempDir()); err == nil {
		t.Error("Load accepted a directory")
	}
}

func TestAddAndDrop(t *testing.T) {
	path := filepath.Join(t.TempDir(), "site.key")
	first := generate(t)
	if err := first.Save(path); err != nil {
		t.Fatal(err)
	}
	want := func(keys ...Key) {
		t.Helper()
		if got, err := LoadAll(path); err != nil || !slices.Equal(got, keys) {
			t.Errorf("%d keys, %v; want %d", len(got), err, len(keys))
		}
		if st, _ := os.Stat(path); st.Mode().Perm() != 0o600 {
			t.Errorf("mode %04o, want 0600", st.Mode().Perm())
		}
	}
	if _, dropped, err := Drop(path); dropped != 0 || err != nil {
		t.Errorf("Drop with one key: got %d dropped, %v, want none", dropped, err)
	}
	second, err := Add(path)
	if err != nil {
		t.Fatal(err)
	}
	want(second, first)
	for range MaxKeys - 2 {
		if _, err := Add(path); err != nil {
			t.Error(err)
		}
	}
	if _, err := Add(path); err == nil {
		t.Error("Add accepted more than KeysMax keys")
	}
	last, err := Load(path)
	if err != nil {
		t.Fatal(err)
	}
	kept, dropped, err := Drop(path)
	if err != nil || dropped != MaxKeys-1 {
		t.Fatalf("got %d dropped keys, %v, want %d", dropped, err, MaxKeys-1)
	}
	if !kept.Equal(last) {
		t.Error("Drop did not keep the newest key")
	}
	want(last)
}

func TestParseRejectsCorruptKeys(t *testing.T) {
	line := generate(t).encode()
	if _, err := Parse(" " + strings.TrimSpace(line) + "\r\n"); err != nil {
		t.Errorf("with surrounding white space: %v", err)
	}
	for name, bad := range map[string]string{
		"empty":         "",
		"other file":    "-----BEGIN CERTIFICATE-----",
		"cut":           line[:len(line)-6],
		"two lines":     line + line,
		"letter":        strings.Replace(line, line[30:31], map[bool]string{true: "B", false: "A"}[line[30] == 'A'], 1),
		"other version": strings.Replace(line, "-1:", "-2:", 1),
	} {
		if _, err := Parse(bad); err == nil {
			t.Errorf("%s: accepted, want an error", name)
		}
	}
}

func TestKeyIsNotPrinted(t *testing.T) {
	k := generate(t)
	j, err := json.Marshal(struct{ K Key }{k})
	if err != nil {
		t.Fatal(err)
	}
	out := fmt.Sprintf("%v %x %s %d %#v %+v %s", k, k, k, k, k, struct{ Key Key }{k}, j)
	for _, secret := range []string{fmt.Sprintf("%x", k[:8]), fmt.Sprintf("%d", k[0:4]), "cistern-site-key"} {
		if strings.Contains(out, strings.Trim(secret, "[]")) {
			t.Errorf("the output contains the secret %q: %s", secret, out)
		}
	}
}

func TestDerivedSecrets(t *testing.T) {
	a, b := generate(t), generate(t)
	if bytes.Equal(a.Gossip(), b.Gossip()) || a.Fingerprint() == b.Fingerprint() {
		t.Error("two keys derive the same secrets")
	}
	if len(a.Gossip()) != 32 || !bytes.Equal(a.Gossip(), a.Gossip()) {
		t.Error("the gossip key must be 32 bytes long and deterministic")
	}
	// Derived values must never change, because gateways that run different versions must be able to connect.
	if got := (Key{1, 2, 3}).Fingerprint(); got != "9b518a46b824d4c3" {
		t.Errorf("got fingerprint %s, want 9b518a46b824d4c3", got)
	}
	if got := (Key{1, 2, 3}).AddressProof("10.0.0.1:7610"); got != "523371782cbcfa7574015ed285de71b3" {
		t.Errorf("got address proof %s, want 523371782cbcfa7574015ed285de71b3", got)
	}
}

func TestCAIsDeterministic(t *testing.T) {
	k := generate(t)
	a, _, err := k.deriveCA()
	if err != nil {
		t.Fatal(err)
	}
	b, _, _ := k.deriveCA()
	other, _, _ := generate(t).deriveCA()
	if !bytes.Equal(a.Raw, b.Raw) {
		t.Error("the same key produced two different CAs")
	}
	if bytes.Equal(a.Raw, other.Raw) {
		t.Error("two keys produced the same CA")
	}
	if !a.NotBefore.Equal(validFrom) || !a.NotAfter.Equal(validTo) {
		t.Errorf("valid from %v to %v, want %v to %v", a.NotBefore, a.NotAfter, validFrom, validTo)
	}
}

// handshake connects client and server and returns both ends and their errors.
func handshake(t *testing.T, client, server *tls.Config) (c, s *tls.Conn, cErr, sErr error) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	done := make(chan error, 1)
	go func() {
		raw, err := ln.Accept()
		if err == nil {
			s = tls.Server(raw, server)
			err = s.Handshake()
			if err != nil {
				raw.Close()
			}
		}
		done <- err
	}()
	raw, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { raw.Close() })
	raw.SetDeadline(time.Now().Add(await.Limit))
	c = tls.Client(raw, client)
	if cErr = c.Handshake(); cErr == nil {
		c.Write([]byte("x")) // in TLS 1.3 the client finishes before the server has verified its certificate
	}
	return c, s, cErr, <-done
}

func config(t testing.TB, k Key, name string) *tls.Config {
	t.Helper()
	c, err := k.TLS(name)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestMutualTLS(t *testing.T) {
	k := generate(t)
	c, s, cErr, sErr := handshake(t, config(t, k, "gate-1"), config(t, k, "Gate_2.shed"))
	if cErr != nil || sErr != nil {
		t.Fatalf("client: %v, server: %v", cErr, sErr)
	}
	if got := PeerName(c.ConnectionState()); got != "Gate_2.shed" {
		t.Errorf("the client got the peer name %q, want Gate_2.shed", got)
	}
	if got := PeerName(s.ConnectionState()); got != "gate-1" {
		t.Errorf("the server got the peer name %q, want gate-1", got)
	}
	if v := c.ConnectionState().Version; v != tls.VersionTLS13 {
		t.Errorf("got TLS version %x, want 1.3", v)
	}
}

func TestKeyMismatch(t *testing.T) {
	a, b := generate(t), generate(t)
	_, _, cErr, sErr := handshake(t, config(t, a, "a"), config(t, b, "b"))
	if !errors.Is(Explain(cErr), ErrKeyMismatch) || !errors.Is(Explain(sErr), ErrKeyMismatch) {
		t.Errorf("client: got %v, server: got %v, want %v", Explain(cErr), Explain(sErr), ErrKeyMismatch)
	}

	t.Run("client without verification", func(t *testing.T) {
		c := config(t, a, "a")
		c.InsecureSkipVerify = true
		if _, _, _, sErr := handshake(t, c, config(t, b, "b")); !errors.Is(Explain(sErr), ErrKeyMismatch) {
			t.Errorf("server: got %v, want %v", sErr, ErrKeyMismatch)
		}
	})
	t.Run("client without certificate", func(t *testing.T) {
		c := config(t, b, "a")
		c.Certificates = nil
		if _, _, _, sErr := handshake(t, c, config(t, b, "b")); sErr == nil {
			t.Error("the server accepted it")
		}
	})
	t.Run("TLS 1.2", func(t *testing.T) {
		c := config(t, b, "a")
		c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
		if _, _, _, sErr := handshake(t, c, config(t, b, "b")); sErr == nil || errors.Is(Explain(sErr), ErrKeyMismatch) {
			t.Errorf("server: got %v, want an error that is not %v", sErr, ErrKeyMismatch)
		}
	})
}

// Gateways with an incorrect clock can connect. Certificates are verified at a fixed time and would also be
// valid at any other.
func TestWrongClock(t *testing.T) {
	k := generate(t)
	for _, now := range []time.Time{time.Unix(1, 0), time.Date(9998, 1, 1, 0, 0, 0, 0, time.UTC)} {
		c, s := config(t, k, "a"), config(t, k, "b")
		if got := c.Time(); !got.Equal(checkedAt) {
			t.Errorf("certificates are checked at %v, want %v", got, checkedAt)
		}
		c.Time = func() time.Time { return now }
		s.Time = c.Time
		if _, _, cErr, sErr := handshake(t, c, s); cErr != nil || sErr != nil {
			t.Errorf("%v: client: %v, server: %v", now, cErr, sErr)
		}
	}
}

func TestNames(t *testing.T) {
	for _, good := range []string{"a", "gw-1", "shed.north", "A_b", strings.Repeat("x", MaxNameBytes), "_x", "7"} {
		if err := CheckName(good); err != nil {
			t.Error(err)
		}
		k := Key{7}
		if _, _, cErr, sErr := handshake(t, config(t, k, good), config(t, k, good)); cErr != nil || sErr != nil {
			t.Errorf("%s: client: %v, server: %v", good, cErr, sErr)
		}
	}
	for _, bad := range []string{"", ".", "-a", "a-", "a..b", "a b", "ä", "a/b", serverName, strings.Repeat("x", MaxNameBytes+1)} {
		if _, err := (Key{}).TLS(bad); err == nil {
			t.Errorf("%q: accepted, want an error", bad)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(Key{}.encode())
	f.Add("cistern-site-key-1:AAAA")
	f.Fuzz(func(t *testing.T, line string) {
		if k, err := Parse(line); err == nil {
			if again, err := Parse(k.encode()); err != nil || again != k {
				t.Fatal("Parse(encode(key)) returned a different key")
			}
		}
	})
}
