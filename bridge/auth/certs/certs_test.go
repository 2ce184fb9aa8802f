package certs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
)

func write(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// The next connection uses the renewed files. A missing or incomplete file is reported, and its previous
// contents stay in use.
func TestCredentialsReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := certstest.New(t, "ca")
		files, password := certs.Client{Enabled: true, CAFile: a.File}, filepath.Join(a.Dir, "password")
		files.CertFile, files.KeyFile = a.Issue("gateway")
		write(t, password, "first\n")
		creds, err := files.Open(password)
		if err != nil {
			t.Fatal(err)
		}
		first := creds.TLS()
		for _, file := range []string{files.CAFile, files.CertFile, files.KeyFile, password} {
			text, _ := os.ReadFile(file)
			half := string(text[:len(text)/2])
			if file == password {
				half = ""
			}
			for _, damage := range []func(){func() { os.Remove(file) }, func() { write(t, file, half) }} {
				damage()
				time.Sleep(time.Second)
				c := creds.TLS()
				if err := creds.Problem(); err == nil || !strings.Contains(err.Error(), file) {
					t.Errorf("got problem %v, want one with %s", err, file)
				}
				if !c.RootCAs.Equal(a.Pool) || !c.Certificates[0].Leaf.Equal(first.Certificates[0].Leaf) || creds.Password() != "first" {
					t.Errorf("the previous contents of %s are not in use", file)
				}
			}
			write(t, file, string(text))
		}

		other := certstest.New(t, "other")
		if err := os.Rename(other.File, a.File); err != nil {
			t.Fatal(err)
		}
		certFile, keyFile := a.Issue("gateway")
		renewed := certstest.Load(t, certFile, keyFile)
		write(t, password, "second\n")
		time.Sleep(time.Second)
		c := creds.TLS()
		sent, _ := c.GetClientCertificate(nil)
		if !c.RootCAs.Equal(other.Pool) {
			t.Error("the new CA is not in use")
		}
		if !sent.Leaf.Equal(renewed.Leaf) {
			t.Error("the renewed certificate is not in use")
		}
		if got := creds.Password(); got != "second" {
			t.Errorf("got the password %q, want second", got)
		}
		if err := creds.Problem(); err != nil {
			t.Errorf("got the problem %v, want none", err)
		}

		os.Chmod(password, 0o644)
		if err := creds.Problem(); err == nil || !strings.Contains(err.Error(), "chmod 600") {
			t.Errorf("password file readable by others: got %v, want the command that fixes it", err)
		}
	})
}

func TestPasswordFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	for text, want := range map[string]string{" s3cret \r\n": " s3cret ", "\xff\xfea\x00b\x00\r\x00\n\x00": "ab", "": ""} {
		write(t, file, text)
		if creds, err := (certs.Client{}).Open(file); err != nil || creds.Password() != want {
			t.Errorf("%q: got error %v, or a password other than %q", text, err, want)
		}
	}
	write(t, file, strings.Repeat("x", 40_000))
	if _, err := (certs.Client{}).Open(file); err == nil {
		t.Error("a password of 40,000 bytes was accepted")
	}
}
