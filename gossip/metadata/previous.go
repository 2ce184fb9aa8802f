package metadata

import "strings"

// Names that earlier versions gave to internal streams. Existing streams keep them, because state entries,
// drain cursors and the site's metadata refer to streams by name.
const (
	previousRejectedStream = ReservedPrefix + "refused"
	// previousOrphanPrefix sorts before OrphanPrefix, so orphaned streams still sort by age.
	previousOrphanPrefix = ReservedPrefix + "foreign."
)

// RejectedStreams returns the names of the streams that may hold a gateway's rejected messages, oldest first. Only the
// last one, RejectedStream, receives new messages.
func RejectedStreams() []string { return []string{previousRejectedStream, RejectedStream} }

// IsRejected reports whether name is one of RejectedStreams.
func IsRejected(name string) bool { return name == RejectedStream || name == previousRejectedStream }

// cutOrphanPrefix is like strings.CutPrefix with OrphanPrefix, but also accepts the previous prefix.
func cutOrphanPrefix(name string) (rest string, ok bool) {
	if rest, ok := strings.CutPrefix(name, previousOrphanPrefix); ok {
		return rest, true
	}
	return strings.CutPrefix(name, OrphanPrefix)
}

// KeepOrphanPrefix returns name, which must start with OrphanPrefix, with the prefix of the stream from which
// it was derived. It returns name unchanged if that stream is not orphaned. An orphaned stream must keep its
// prefix when it is renamed, or it would be drained after newer ones.
func KeepOrphanPrefix(name, derivedFrom string) string {
	if strings.HasPrefix(derivedFrom, previousOrphanPrefix) {
		return previousOrphanPrefix + strings.TrimPrefix(name, OrphanPrefix)
	}
	return name
}
