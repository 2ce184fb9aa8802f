package cli

import (
	"archive/tar"
	"compress/gzip"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"cistern/agent/config"
	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

// everySecret returns a config with every key of the sample that names a file with a secret, and the secrets:
// lines of these files. The sample has the keys, so a new one can't be forgotten. The options of AWS_MSK_IAM
// and OAUTHBEARER exclude each other, so mechanism selects one of them.
func (s *script) everySecret(mechanism string) (toml string, secrets []string) {
	ca := certstest.New(s, "plant")
	needed := map[string]string{
		"site":              "gossip = '127.0.0.1:0'\nlisten = '127.0.0.1:0'\nbootstrap_expect = 1",
		"mqtt.listener":     "address = '127.0.0.1:0'",
		"mqtt.source":       "url = 'mqtts://127.0.0.1:1'\nclient_id = 'reader'\ntopics = ['a/#']\nuser = 'source-user'",
		"kafka":             "listen = '127.0.0.1:0'",
		"uplink.kafka.sasl": "mechanism = 'OAUTHBEARER'\nuser = 'sasl-user'",
		"uplink.proxy":      "url = 'http://127.0.0.1:1'\nuser = 'proxy-user'",
		"status":            "http = '127.0.0.1:0'",
	}
	isIAM := mechanism == "AWS_MSK_IAM"
	if isIAM {
		needed["uplink.kafka.sasl"] = "mechanism = 'AWS_MSK_IAM'"
	}
	s.must("site", "init", "--key-file", "site.key")
	s.stdin = "password-of-press-7"
	s.must("user", "add", "press-7", "--file", "users")
	toml = "[uplink.kafka]\nbrokers = ['127.0.0.1:1']\n"
	secrets = []string{"password-of-press-7", "press-7", "source-user", "sasl-user", "proxy-user", "secret-in-a-comment"}
	table, header := "", ""
	for line := range strings.Lines(config.Sample) {
		if m := regexp.MustCompile(`^(?:# |##   )?(\[+([a-z.]+)\]+)`).FindStringSubmatch(line); m != nil {
			table, header = m[2], m[1]+" # secret-in-a-comment\n"+needed[m[2]]+"\n"
			continue
		}
		m := regexp.MustCompile(`^(?:# |##   )(\w+_file) = `).FindStringSubmatch(line)
		isOtherUpstream := strings.HasPrefix(table, "uplink.mqtt")
		if m == nil || isOtherUpstream || m[1] == "acl_file" {
			continue
		}
		if table == "uplink.kafka.sasl" && isIAM != (m[1] == "credentials_file") {
			continue
		}
		toml, header = toml+header, ""
		key, file := m[1], filepath.Join(s.dir, table+"."+m[1])
		switch {
		case key == "ca_file", key == "chain_file":
			file = ca.File
		case key == "crl_file":
			file = ca.Revoke()
		case key == "cert_file":
			continue // with its key
		case key == "key_file" && table != "site":
			var cert string
			cert, file = ca.Issue(table)
			toml += fmt.Sprintf("cert_file = %q\n", cert)
		case key == "key_file":
			file = filepath.Join(s.dir, "site.key")
		case table == "mqtt" || table == "status":
			file = filepath.Join(s.dir, "users")
		case key == "credentials_file":
			text := fmt.Sprintf("[default]\naws_access_key_id = %s\naws_secret_access_key = %s\naws_session_token = %s\n", rand.Text(), rand.Text(), rand.Text())
			await.NoError(s, os.WriteFile(file, []byte(text), 0o600))
		default:
			await.NoError(s, os.WriteFile(file, []byte(rand.Text()), 0o600))
		}
		toml += fmt.Sprintf("%s = %q\n", key, file)
		if key == "ca_file" || key == "chain_file" || key == "crl_file" {
			continue
		}
		text, err := os.ReadFile(file)
		await.NoError(s, err)
		secrets = append(secrets, regexp.MustCompile(`[^\s:$]{12,}`).FindAllString(string(text), -1)...)
	}
	return toml, secrets
}

// must runs a command that has to succeed.
func (s *script) must(args ...string) {
	s.Helper()
	if err := s.cistern(succeeds, args); err != nil {
		s.Fatalf("%q: %v\n%s", args, err, s.stderr)
	}
}

// unpackBundle returns the texts in a bundle by their names, without the directory.
func (s *script) unpackBundle(name string) map[string]string {
	file, err := os.Open(filepath.Join(s.dir, name))
	await.NoError(s, err)
	defer file.Close()
	text, err := gzip.NewReader(file)
	await.NoError(s, err)
	all := map[string]string{}
	for archive := tar.NewReader(text); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return all
		}
		await.NoError(s, err)
		part, err := io.ReadAll(archive)
		await.NoError(s, err)
		all[filepath.Base(header.Name)] = string(part)
	}
}

func TestBundleHasNoSecrets(t *testing.T) {
	for _, mechanism := range []string{"OAUTHBEARER", "AWS_MSK_IAM"} {
		t.Run(mechanism, func(t *testing.T) { testBundleHasNoSecrets(t, mechanism) })
	}
}

func testBundleHasNoSecrets(t *testing.T, mechanism string) {
	s := newScript(t)
	toml, secrets := s.everySecret(mechanism)
	if mechanism == "AWS_MSK_IAM" && !strings.Contains(toml, "credentials_file") {
		t.Fatalf("the config has no credentials_file:\n%s", toml)
	}
	await.NoError(t, os.WriteFile(filepath.Join(s.dir, "cistern.toml"), []byte(toml), 0o600))
	if len(secrets) < 20 {
		t.Fatalf("got only %d secrets", len(secrets))
	}
	check := func(name string, want ...string) {
		t.Helper()
		s.must("bundle", "--out", name)
		parts := s.unpackBundle(name)
		for _, file := range want {
			if parts[file] == "" {
				t.Errorf("%s lacks %s: %s", name, file, parts["contents.txt"])
			}
		}
		for file, text := range parts {
			for _, secret := range secrets {
				if strings.Contains(text, secret) {
					t.Errorf("%s in %s has the secret %s", file, name, secret)
				}
			}
		}
	}
	s.must("check", "cistern.toml", "--offline")
	await.NoError(t, s.start(nil))
	check("running.tar.gz", "status.json", "log.txt", "config.txt", "system.txt", "files.txt", "metrics.txt", "goroutines.txt")
	await.NoError(t, s.end(syscall.SIGTERM))
	check("stopped.tar.gz", "config.txt", "system.txt", "files.txt", "check.txt")

	// A mistake in the config keeps the gateway from starting, and has a secret.
	await.NoError(t, os.WriteFile(filepath.Join(s.dir, "cistern.toml"), []byte("[uplink.mqtt]\npassword = 'secret-in-a-comment'\nurl = 'mqtt://sasl-user:secret-in-a-comment@upstream'\n"), 0o600))
	check("mistake.tar.gz", "config-errors.txt", "check.txt")
}
