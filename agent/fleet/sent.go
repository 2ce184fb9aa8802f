package fleet

// Sent is a change that was sent to a site through Kafka, and whose outcome the sender has not seen yet. A site that is
// offline can't report that it lacks a change, so this comes from the site's directory.
type Sent struct {
	Site     string // the name in its config
	Label    string
	Revision int64
	ToUsers  bool // it changes users, and not the site config
}
