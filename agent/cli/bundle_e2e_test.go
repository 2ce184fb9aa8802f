//go:build e2e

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
func (g *realGateway) everySecret(mechanism string) (toml string, secrets []string) {
	ca := certstest.New(g, "plant")
	needed := map[string]string{
		"site":              "gossip = '127.0.0.1:0'\nlisten = '127.0.0.1:0'\nbootstrap_expect = 1",
		"mqtt.listener":     "address = '127.0.0.1:0'",
		"bridge":            "name = 'b'\nurl = 'mqtts://127.0.0.1:1'\nclient_id = 'reader'\ntopics = ['a/#']\nuser = 'source-user'",
		"kafka":             "listen = '127.0.0.1:0'",
		"uplink.kafka.sasl": "mechanism = 'OAUTHBEARER'\nuser = 'sasl-user'",
		"uplink.proxy":      "url = 'http://127.0.0.1:1'\nuser = 'proxy-user'",
		"status":            "http = '127.0.0.1:0'",
	}
	isIAM := mechanism == "AWS_MSK_IAM"
	if isIAM {
		needed["uplink.kafka.sasl"] = "mechanism = 'AWS_MSK_IAM'"
	}
	g.run("site init --key-file site.key")
	g.stdin = "password-of-press-7"
	g.run("user add press-7 --file users")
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
		key, file := m[1], filepath.Join(g.dir, table+"."+m[1])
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
			file = filepath.Join(g.dir, "site.key")
		case table == "mqtt" || table == "status":
			file = filepath.Join(g.dir, "users")
		case key == "credentials_file":
			text := fmt.Sprintf("[default]\naws_access_key_id = %s\naws_secret_access_key = %s\naws_session_token = %s\n", rand.Text(), rand.Text(), rand.Text())
			await.NoError(g, os.WriteFile(file, []byte(text), 0o600))
		default:
			await.NoError(g, os.WriteFile(file, []byte(rand.Text()), 0o600))
		}
		toml += fmt.Sprintf("%s = %q\n", key, file)
		if key == "ca_file" || key == "chain_file" || key == "crl_file" {
			continue
		}
		text, err := os.ReadFile(file)
		await.NoError(g, err)
		secrets = append(secrets, regexp.MustCompile(`[^\s:$]{12,}`).FindAllString(string(text), -1)...)
	}
	return toml, secrets
}

// unpackBundle returns the texts in a bundle by their names, without the directory.
func (g *realGateway) unpackBundle(name string) map[string]string {
	file, err := os.Open(filepath.Join(g.dir, name))
	await.NoError(g, err)
	defer file.Close()
	text, err := gzip.NewReader(file)
	await.NoError(g, err)
	all := map[string]string{}
	for archive := tar.NewReader(text); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return all
		}
		await.NoError(g, err)
		part, err := io.ReadAll(archive)
		await.NoError(g, err)
		all[filepath.Base(header.Name)] = string(part)
	}
}

func TestBundleHasNoSecrets(t *testing.T) {
	t.Parallel()
	for _, mechanism := range []string{"OAUTHBEARER", "AWS_MSK_IAM"} {
		t.Run(mechanism, func(t *testing.T) { testBundleHasNoSecrets(t, mechanism) })
	}
}

func testBundleHasNoSecrets(t *testing.T, mechanism string) {
	t.Parallel()
	g := newGateway(t)
	toml, secrets := g.everySecret(mechanism)
	if mechanism == "AWS_MSK_IAM" && !strings.Contains(toml, "credentials_file") {
		t.Fatalf("the config has no credentials_file:\n%s", toml)
	}
	g.write("cistern.toml", toml)
	if len(secrets) < 20 {
		t.Fatalf("got only %d secrets", len(secrets))
	}
	check := func(name string, want ...string) {
		t.Helper()
		g.run("bundle --out", name)
		parts := g.unpackBundle(name)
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
	g.run("check cistern.toml --offline")
	g.start()
	check("running.tar.gz", "status.json", "log.txt", "config.txt", "system.txt", "files.txt", "metrics.txt", "goroutines.txt")
	await.NoError(t, g.end(syscall.SIGTERM))
	check("stopped.tar.gz", "config.txt", "system.txt", "files.txt", "check.txt")

	// A mistake in the config keeps the gateway from starting, and has a secret.
	g.write("cistern.toml", "[uplink.mqtt]\npassword = 'secret-in-a-comment'\nurl = 'mqtt://sasl-user:secret-in-a-comment@upstream'\n")
	check("mistake.tar.gz", "config-errors.txt", "check.txt")
}
