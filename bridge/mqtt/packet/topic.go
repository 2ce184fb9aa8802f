package packet

import "strings"

// SharedPrefix is the prefix of a shared subscription's filter.
const SharedPrefix = "$share/"

// ValidTopic reports whether s is a valid topic name for a PUBLISH: it must be nonempty and contain no
// wildcards (MQTT 5, section 4.7).
func ValidTopic[T string | []byte](s T) bool {
	for i := range len(s) {
		if s[i] == '+' || s[i] == '#' || s[i] == 0 {
			return false
		}
	}
	return len(s) > 0 && len(s) <= MaxStringBytes
}

// ValidFilter reports whether s is a valid topic filter: + must occupy an entire level, and # the entire last
// level (MQTT 5, section 4.7.1).
func ValidFilter(s string) bool {
	if s == "" || len(s) > MaxStringBytes || strings.IndexByte(s, 0) >= 0 {
		return false
	}
	for level := range strings.SplitSeq(s, "/") {
		if len(level) > 1 && strings.ContainsAny(level, "+#") {
			return false
		}
	}
	hash := strings.IndexByte(s, '#')
	return hash < 0 || hash == len(s)-1
}

// Match reports whether a valid filter matches topic. A leading wildcard never matches a topic that starts
// with $ (MQTT 5, section 4.7.2). Match does not allocate.
func Match[T string | []byte](filter string, topic T) bool {
	systemTopic := len(topic) > 0 && topic[0] == '$'
	if systemTopic && (filter[0] == '+' || filter[0] == '#') {
		return false
	}
	j := 0
	for i := 0; i < len(filter); i++ {
		switch {
		case filter[i] == '#':
			return true
		case filter[i] == '+':
			for j < len(topic) && topic[j] != '/' {
				j++
			}
		case j == len(topic):
			return filter[i:] == "/#" // "a/#" matches "a" too
		case filter[i] != topic[j]:
			return false
		default:
			j++
		}
	}
	return j == len(topic)
}

// Overlap reports whether some topic matches both filters.
func Overlap(a, b string) bool {
	for {
		la, restA, moreA := strings.Cut(a, "/")
		lb, restB, moreB := strings.Cut(b, "/")
		switch {
		case la == "#" || lb == "#":
			return true
		case la != lb && la != "+" && lb != "+":
			return false
		case !moreA && !moreB:
			return true
		case !moreA:
			return restB == "#"
		case !moreB:
			return restA == "#"
		}
		a, b = restA, restB
	}
}
