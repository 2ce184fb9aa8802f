package userlist

import (
	"encoding/json"
	"time"

	"cistern/bridge/auth/operator"
	"cistern/gossip/transport/sitekey"
)

// RequestTopic follows downlink.RequestPrefix in the topic of a [Request]. It is part of the wire format.
const RequestTopic = "users"

// Request carries changes to a site through Kafka. Each change is signed as for the admin API, with the time of signing as its
// revision. The site's table keeps the highest revision of each user, so a replayed request can't undo a later one, and a
// request needs no expiry.
//
// Its JSON is encrypted with the site key, since it has password hashes.
type Request struct {
	Label   string   `json:"label,omitempty"`
	Changes []Change `json:"changes"`
	// SetsTopics means that the operator has chosen the users' topics. Otherwise a user must not lose its topics, which the
	// sender may not know of.
	SetsTopics bool `json:"sets_topics,omitempty"`
}

// Add signs a change to a user of the named site, and adds it. hash may be [Removed].
func (r *Request) Add(site, name, hash string, k *operator.Key, revision int64) {
	c, _ := (&List{Site: site}).Change(name, hash, k, time.Unix(revision, 0)) // it only fails for a user in the list
	r.Changes = append(r.Changes, c)
}

// Seal returns the request encrypted with the site key.
func (r *Request) Seal(siteKey sitekey.Key) []byte {
	plain, _ := json.Marshal(r) // cannot fail: only strings
	return siteKey.Seal(plain)
}
