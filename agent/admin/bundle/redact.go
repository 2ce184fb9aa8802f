package bundle

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// replacement is a pattern that must not appear in a bundle, and the text that replaces it.
type replacement struct {
	pattern *regexp.Regexp
	with    []byte
}

// secretNames are the suffixes of names whose values are redacted.
var secretNames = []string{"password", "passwd", "passphrase", "secret", "token", "user", "username"}

// replacements are applied to every part. Passwords and keys live in separate files, which no part reads, but
// they can still appear in an invalid config or in another application's log. Logs also contain user names.
//
// Each pattern starts with a literal prefix, which makes the search many times faster.
var replacements = func() (all []replacement) {
	add := func(pattern, with string) {
		all = append(all, replacement{regexp.MustCompile(pattern), []byte(with)})
	}
	add(`://[^\s"']+@`, "://…@") // credentials in a URL; a password with / or @ is invalid there, but still secret
	add(`cistern-(site|operator)-key-\d+:[\w-]+`, "cistern-$1-key…")
	for _, name := range secretNames {
		add(name+`("?\s*[=:]\s*)(?:"(?:[^"\\\n]|\\.)*"|'[^'\n]*'|[^\s,"']+)`, name+`$1"…"`)
	}
	add(`user (\\?["'])[^"'\\\n]*(\\?["'])`, `user $1…$2`)
	for _, kind := range []string{"6", "7", "argon2i", "argon2id", "scram"} { // password hashes; see package users
		add(`\$`+kind+`\$[\w./+=,$-]+`, "…")
	}
	add(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|$)`, "…")
	return all
}()

// Redact returns text with passwords, password hashes, private keys and user names removed.
func Redact(text []byte) []byte {
	for _, r := range replacements {
		text = r.pattern.ReplaceAll(text, r.with)
	}
	return text
}

// jsonString matches a JSON string, along with the preceding name if the string is the value of an object
// member.
var jsonString = regexp.MustCompile(`("(?:[^"\\]|\\.)*"\s*:\s*)?("(?:[^"\\]|\\.)*")`)

// redactJSON applies Redact to each string in a JSON text, so that the result is still JSON. The text may be
// truncated.
func redactJSON(text []byte) []byte {
	var out []byte
	end := 0
	for _, at := range jsonString.FindAllSubmatchIndex(text, -1) {
		name := ""
		value := redactString(text[at[4]:at[5]])
		out = append(out, text[end:at[0]]...)
		if at[2] >= 0 {
			quoted := bytes.TrimRight(text[at[2]:at[3]], ": \t\r\n")
			name = string(quoted)
			out = append(append(out, redactString(quoted)...), text[at[2]+len(quoted):at[3]]...)
		}
		if slices.ContainsFunc(secretNames, func(secret string) bool { return strings.HasSuffix(name, secret+`"`) }) {
			value = []byte(`"…"`)
		}
		out = append(out, value...)
		end = at[1]
	}
	return append(out, Redact(text[end:])...) // the remainder may hold a truncated string
}

// redactString applies Redact to the content of a quoted JSON string.
func redactString(quoted []byte) []byte {
	var content string
	if json.Unmarshal(quoted, &content) != nil {
		return []byte(`"…"`)
	}
	redacted := string(Redact([]byte(content)))
	if redacted == content {
		return quoted
	}
	quoted, _ = json.Marshal(redacted) // encoding a string can't fail
	return quoted
}
