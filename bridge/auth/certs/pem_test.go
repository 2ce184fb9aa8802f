package certs

import (
	"crypto/x509"
	"encoding/binary"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode/utf16"

	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

func contentOf(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	await.NoError(t, err)
	return string(text)
}

func fileWith(t *testing.T, content string) string {
	file := filepath.Join(t.TempDir(), "file")
	await.NoError(t, os.WriteFile(file, []byte(content), 0o600))
	return file
}

// fromPowerShell returns text as its > operator writes it.
func fromPowerShell(text string) string {
	b, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+strings.ReplaceAll(text, "\n", "\r\n"))))
	return string(b)
}

// editors are the ways in which the parts of a bundle may have been saved.
var editors = map[string]func(string) string{
	"Notepad":                  func(s string) string { return "\ufeff" + strings.ReplaceAll(s, "\n", "\r\n") },
	"Notepad, no last newline": func(s string) string { return "\ufeff" + strings.TrimSpace(s) },
	"no last newline":          strings.TrimSpace,
	"PowerShell":               fromPowerShell,
}

func TestJoinedFilesAreReadWhole(t *testing.T) {
	root, other := certstest.New(t, "root"), certstest.New(t, "other")
	issuer := root.Intermediate("issuer")
	certFile, keyFile := issuer.Issue("gateway")
	leaf := strings.SplitAfter(contentOf(t, certFile), "-----END CERTIFICATE-----\n")[0]
	for name, save := range editors {
		cas, err := readCAs(fileWith(t, save(contentOf(t, root.File))+save(contentOf(t, other.File))))
		if err != nil || len(cas) != 2 {
			t.Errorf("%s: got %d CAs, %v; want 2", name, len(cas), err)
		}
		all := fileWith(t, save(leaf)+save(contentOf(t, issuer.File))+save(contentOf(t, keyFile)))
		if pair, err := ReadPair(all, all); err != nil || len(pair.Certificate) != 2 {
			t.Errorf("%s: got a chain of %d, %v; want 2", name, len(pair.Certificate), err)
		}
		lists := fileWith(t, save(contentOf(t, root.Revoke()))+save(contentOf(t, other.Revoke())))
		if revoked, err := readRevocations(lists, cas); err != nil || len(revoked) != 2 {
			t.Errorf("%s: got the lists of %d CAs, %v; want 2", name, len(revoked), err)
		}
	}
}

func TestUnreadableBlockIsAnError(t *testing.T) {
	ca := contentOf(t, certstest.New(t, "root").File)
	for name, test := range map[string]struct{ text, want string }{
		"cut off":            {ca + ca[:len(ca)/2], "only 1 of its 2 PEM blocks"},
		"without its start":  {ca + ca[len(ca)/2:], "only 1 of its 2 PEM blocks"},
		"indented":           {ca + "  " + strings.ReplaceAll(ca, "\n", "\n  "), "only 1 of its 2 PEM blocks"},
		"UTF-16, then UTF-8": {fromPowerShell(ca) + ca, "starts in UTF-16 and continues in UTF-8"},
		"UTF-8, then UTF-16": {ca + fromPowerShell(ca), "UTF-16"},
		"commented out":      {ca + "# " + strings.ReplaceAll(ca, "\n", "\n# "), ""},
		"with a description": {"subject=CN = root\n" + ca, ""},
	} {
		_, err := readCAs(fileWith(t, test.text))
		if test.want == "" && err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
}

// The error for each binary format has a command that converts it.
func TestBinaryFormatsAreNamed(t *testing.T) {
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Skip("needs openssl")
	}
	ca := certstest.New(t, "root")
	cert, key := ca.Issue("gateway")
	files := strings.NewReplacer("CERT", cert, "KEY", key, "CRL", ca.Revoke())
	for export, test := range map[string]struct{ name, block string }{
		"x509 -in CERT -outform DER":                            {"a certificate in DER", "CERTIFICATE"},
		"pkey -in KEY -outform DER":                             {"a private key in DER", "PRIVATE KEY"},
		"pkcs8 -topk8 -in KEY -outform DER -passout pass:abcd":  {"an encrypted private key in DER", "PRIVATE KEY"},
		"pkcs12 -export -in CERT -inkey KEY -passout pass:abcd": {"a PFX (PKCS #12) archive", "PRIVATE KEY"},
		"crl2pkcs7 -nocrl -certfile CERT -outform DER":          {"a P7B (PKCS #7) bundle in DER", "CERTIFICATE"},
		"crl -in CRL -outform DER":                              {"a revocation list in DER", "X509 CRL"},
	} {
		file := filepath.Join(t.TempDir(), "exported")
		openssl := func(arguments string) {
			var args []string
			for arg := range strings.FieldsSeq(arguments) {
				args = append(args, files.Replace(arg))
			}
			if out, err := exec.Command("openssl", args...).CombinedOutput(); err != nil {
				t.Fatalf("openssl %s: %v: %s", arguments, err, out)
			}
		}
		openssl(export + " -out " + file)
		_, asCert := ReadPair(file, key)
		_, asKey := ReadPair(cert, file)
		_, asCA := readCAs(file)
		_, asCRL := readRevocations(file, []*x509.Certificate{})
		for _, err := range []error{asCert, asKey, asCA, asCRL} {
			if err == nil || !strings.Contains(err.Error(), file+" is not UTF-8 text, but "+test.name) {
				t.Fatalf("%s: got %v, want %q", export, err, test.name)
			}
		}
		command := regexp.MustCompile("`openssl (.*)`").FindStringSubmatch(asCA.Error())[1]
		if strings.Contains(export, "-passout") {
			command += " -passin pass:abcd" // in place of the prompt
		}
		openssl(command)
		if text, err := readPEM(file + ".pem"); err != nil || len(pemBlocks(text, test.block)) != 1 {
			t.Errorf("openssl %s: got %q, %v; want a %s", command, text, err, test.block)
		}
	}
}

func TestSecretsFromWindows(t *testing.T) {
	for content, want := range map[string]string{
		"\ufeffhunter 2\r\n":        "",
		fromPowerShell("hunter2\n"): "",
		"hunter2\n\n":               "",
		"hunter2 \r\n":              "ends with a space",
		"hunter2\t":                 "ends with a space",
		"hunter2\u00a0\n":           "ends with a space",
		"hunter2\n \n":              "ends with a space",
		" hunter2\n":                "starts with a space",
		"\r\nhunter2\n":             "an empty line",
		"hunter2\xe4\n":             "Windows-1252",
	} {
		got := SecretFault(fileWith(t, content))
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%q: got %q, want %q", content, got, want)
		}
		if strings.Contains(got, "hunter") {
			t.Errorf("%q has the secret", got)
		}
	}
}
