package status

// Downlink is the state of the downlink, as `cistern status --json` shows it.
type Downlink struct {
	// Of the site.
	Counts
	LastRejection *Event `json:"last_rejection,omitempty"`
	LastFailure   *Event `json:"last_failure,omitempty"`   // a command has expired, or was sent and not acknowledged
	LastHeldBack  *Event `json:"last_held_back,omitempty"` // the site could not prove that commands are new
	LastGap       *Event `json:"last_gap,omitempty"`

	// Of this gateway.
	Reading        bool    `json:"reading"`
	Error          string  `json:"error,omitempty"` // why it does not read, although it is its turn
	FailingSeconds float64 `json:"failing_seconds,omitempty"`
	AwaitsTime     bool    `json:"awaits_time,omitempty"`   // a command waits, since the time is not known
	NameConflict   bool    `json:"name_conflict,omitempty"` // another site with this name has read the commands in the last hour
	Stalled        string  `json:"stalled,omitempty"`       // the write that has been waiting longest, if any
	StalledSeconds float64 `json:"stalled_seconds,omitempty"`
}

// Counts are numbers of commands, since the site has read its first one.
type Counts struct {
	Stored  int64 `json:"stored"`                    // accepted for a device, whatever became of them
	Pending int64 `json:"pending" msgpack:"Waiting"` // now

	// By final state, including the commands that were not accepted.
	Delivered int64 `json:"delivered"`
	Expired   int64 `json:"expired"`
	Rejected  int64 `json:"rejected" msgpack:"Refused"`
	Unknown   int64 `json:"unknown"`

	HeldBack int64 `json:"held_back"` // those of Unknown that the site could not prove to be new
}

// Event is something that the operator should know of.
type Event struct {
	Text       string  `json:"text"`
	At         int64   `json:"-"` // ms since 1970
	AgeSeconds float64 `json:"age_seconds" msgpack:"-"`
}
