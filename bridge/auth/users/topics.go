package users

import (
	"fmt"
	"strings"

	"cistern/bridge/auth/userlist"
)

// topicsPrefix starts the field after a hash that lists the user's own topics, with commas between them. It precedes
// the SCRAM keys, so that a gateway of 0.10 rejects the row, and does not admit the user without its limits.
const topicsPrefix = ":$topics$"

// Topics stay readable in a password file: only the separators are escaped.
var (
	escapeTopic   = strings.NewReplacer("%", "%25", ",", "%2C", ":", "%3A")
	unescapeTopic = strings.NewReplacer("%25", "%", "%2C", ",", "%3A", ":")
)

// WithTopics returns hash with these topics in place of any that it has. Each is an ACL rule without the word "topic",
// such as "plant/line3/#" or "read weather/#".
func WithTopics(hash string, topics []string) string {
	password, _ := cutTopics(hash)
	if len(topics) == 0 || hash == userlist.Removed {
		return password
	}
	escaped := make([]string, len(topics))
	for i, topic := range topics {
		escaped[i] = escapeTopic.Replace(topic)
	}
	first := withoutSCRAM(password)
	return first + topicsPrefix + strings.Join(escaped, ",") + password[len(first):]
}

// maxTopicsBytes keeps a user's row within maxDisputeBytes, with its signature and its SCRAM keys.
const maxTopicsBytes = 1 << 10

// CheckTopicsSize returns an error if one user can't have all these topics.
func CheckTopicsSize(topics []string) error {
	if n := len(escapeTopic.Replace(strings.Join(topics, " "))); n > maxTopicsBytes {
		return fmt.Errorf("the user's topics take %d bytes; at most %d are allowed", n, maxTopicsBytes)
	}
	return nil
}

// TopicsOf returns the topics that [WithTopics] has added to a hash, or nil.
func TopicsOf(hash string) (topics []string) {
	_, field := cutTopics(hash)
	if field == "" {
		return nil
	}
	for topic := range strings.SplitSeq(field, ",") {
		topics = append(topics, unescapeTopic.Replace(topic))
	}
	return topics
}

// cutTopics separates the field with the topics from the rest of a hash.
func cutTopics(hash string) (password, field string) {
	first, rest, found := strings.Cut(hash, topicsPrefix)
	if !found {
		return hash, ""
	}
	field, _, _ = strings.Cut(rest, ":")
	return first + rest[len(field):], field
}
