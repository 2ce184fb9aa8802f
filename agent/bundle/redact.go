package bundle

import "regexp"

// replacement is the replacement for a text that a bundle must not have.
type replacement struct {
	pattern *regexp.Regexp
	with    []byte
}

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
	for _, name := range []string{"password", "passwd", "passphrase", "secret", "token", "user", "username"} {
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
