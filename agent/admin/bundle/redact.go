package bundle

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// replacement is the replacement for a text that a bundle must not have.
type replacement struct {
	pattern *regexp.Regexp
	with    []byte
}

// secretNames are the endings of names whose values are removed.
var secretNames = []string{"password", "passwd", "passphrase", "secret", "token", "user", "username"}

// replacements apply to all parts. Passwords and keys are in files of their own, which no part reads. But a wrong
// configuration or another program's log can have one, and logs name users.
//
// Each pattern begins with a fixed text, which makes the search many times faster.
var replacements = func() (all []replacement) {
	add := func(pattern, with string) {
		all = append(all, replacement{regexp.MustCompile(pattern), []byte(with)})
	}
	add(`://[^\s"']+@`, "://…@") // user and password of a URL. A password with a / or @ is wrong there, but still secret
	add(`cistern-(site|operator)-key-\d+:[\w-]+`, "cistern-$1-key…")
	for _, name := range secretNames {
		add(name+`("?\s*[=:]\s*)(?:"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|[^\s,"']+)`, name+`$1"…"`)
	}
	add(`user (\\?["'])[^"'\\\n]*(\\?["'])`, `user $1…$2`)
	for _, kind := range []string{"6", "7", "argon2i", "argon2id", "scram"} { // hashes of passwords; see package users
		add(`\$`+kind+`\$[\w./+=,$-]+`, "…")
	}
	add(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|$)`, "…")
	return all
}()

// Redact returns a text without passwords, password hashes, private keys and names of users.
func Redact(text []byte) []byte {
	for _, r := range replacements {
		text = r.pattern.ReplaceAll(text, r.with)
	}
	return text
}

// jsonString matches a string of JSON, and the name before it if the string is the value of an object's member.
var jsonString = regexp.MustCompile(`("(?:[^"\\]|\\.)*"\s*:\s*)?("(?:[^"\\]|\\.)*")`)

// redactJSON is Redact for each string in a JSON text, so that the result is JSON again. The text may be incomplete.
func redactJSON(text []byte) []byte {
	var out []byte
	end := 0
	for _, at := range jsonString.FindAllSubmatchIndex(text, -1) {
		name, value := "", redactString(text[at[4]:at[5]])
		out = append(out, text[end:at[0]]...)
		if at[2] >= 0 {
			quoted := bytes.TrimRight(text[at[2]:at[3]], ": \t\r\n")
			name = string(quoted)
			out = append(append(out, redactString(quoted)...), text[at[2]+len(quoted):at[3]]...)
		}
		if slices.ContainsFunc(secretNames, func(secret string) bool { return strings.HasSuffix(name, secret+`"`) }) {
			value = []byte(`"…"`)
		}
		out, end = append(out, value...), at[1]
	}
	return append(out, Redact(text[end:])...) // a string that was cut off is in the rest
}

// redactString is Redact for the content of a quoted JSON string.
func redactString(quoted []byte) []byte {
	var content string
	if json.Unmarshal(quoted, &content) != nil {
		return []byte(`"…"`)
	}
	redacted := string(Redact([]byte(content)))
	if redacted == content {
		return quoted
	}
	quoted, _ = json.Marshal(redacted) // a string always has an encoding
	return quoted
}
