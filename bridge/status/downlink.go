package status

// Downlink is the state of the downlink, as shown by `cistern status --json`.
type Downlink struct {
	// Site-wide state.
	CommandCounts
	LastRejection *DownlinkEvent `json:"last_rejection,omitempty"`
	LastFailure   *DownlinkEvent `json:"last_failure,omitempty"`   // a command expired, or was sent but not acknowledged
	LastHeldBack  *DownlinkEvent `json:"last_held_back,omitempty"` // the site could not prove that some commands were new
	LastGap       *DownlinkEvent `json:"last_gap,omitempty"`

	// State of this gateway.
	RequestsOnly   bool    `json:"requests_only,omitempty"` // it allows no commands for devices, only admin requests
	Reading        bool    `json:"reading"`
	Error          string  `json:"error,omitempty"` // why it is not reading even though it is its turn
	FailingSeconds float64 `json:"failing_seconds,omitempty"`
	AwaitsTime     bool    `json:"awaits_time,omitempty"`   // a command is blocked because the current time is unknown
	NameConflict   bool    `json:"name_conflict,omitempty"` // another site with the same name read commands in the last hour
	Stalled        string  `json:"stalled,omitempty"`       // the write that has been waiting longest, if any
	StalledSeconds float64 `json:"stalled_seconds,omitempty"`
}

// CommandCounts holds the number of commands in each state since the site read its first command.
type CommandCounts struct {
	Stored  int64 `json:"stored" msgpack:"stored"`   // accepted for a device, regardless of the outcome
	Pending int64 `json:"pending" msgpack:"pending"` // currently pending

	// Counts by final state, including commands that were not accepted.
	Delivered int64 `json:"delivered" msgpack:"delivered"`
	Expired   int64 `json:"expired" msgpack:"expired"`
	Rejected  int64 `json:"rejected" msgpack:"rejected"`
	Unknown   int64 `json:"unknown" msgpack:"unknown"`

	HeldBack int64 `json:"held_back" msgpack:"held_back"` // the subset of Unknown that the site could not prove to be new
}

// DownlinkEvent is a downlink event that the operator should know about.
type DownlinkEvent struct {
	Text       string  `json:"text" msgpack:"text"`
	At         int64   `json:"-" msgpack:"at"` // Unix time in milliseconds
	AgeSeconds float64 `json:"age_seconds" msgpack:"-"`
}
