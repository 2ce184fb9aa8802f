package mqttsink

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

const maxTopicLevels = 200 // Mosquitto closes the connection if a topic has more levels

// topicOf returns the topic that a record is published to.
func (s *Sink) topicOf(p metadata.PartitionID, key []byte) string {
	if len(key) > 0 && !strings.HasPrefix(string(key), metadata.StatusStream+"/") { // those topics are reserved for Post
		if topic := s.replaceSpaces(s.cfg.Prefix + string(key)); isTopic(topic) {
			return topic
		}
	}
	return fmt.Sprintf("%s%s/%d", s.cfg.Prefix, metadata.Origin(p.Stream), p.Partition)
}

func (s *Sink) replaceSpaces(topic string) string {
	if s.cfg.Space == "" {
		return topic
	}
	return strings.ReplaceAll(topic, " ", s.cfg.Space)
}

// isTopic reports whether brokers accept s as a topic name. Topics that start with $ are reserved for the
// broker (MQTT-4.7.2-1).
func isTopic(s string) bool { return isTopicName(s) && s[0] != '$' }

// isTopicName is like isTopic, but allows topics that start with $.
func isTopicName(s string) bool {
	return packet.ValidTopic(s) && strings.Count(s, "/") < maxTopicLevels && isText(s)
}

// isText reports whether brokers accept s as a string. They may close the connection on control characters
// and non-characters (MQTT-1.5.4).
func isText(s string) bool {
	if len(s) > packet.MaxStringBytes || !utf8.ValidString(s) {
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool {
		control := r < ' ' || (0x7f <= r && r <= 0x9f)
		nonCharacter := (0xfdd0 <= r && r <= 0xfdef) || r&0xfffe == 0xfffe
		return control || nonCharacter
	})
}
