package drain

import "time"

// Delays before the next attempt. They are short, since an attempt costs only one small request.
const (
	BackoffMin = 100 * time.Millisecond
	BackoffMax = 5 * time.Second
	// DeniedRetry is the delay if an operator is needed.
	DeniedRetry = 10 * time.Second
	// RefusedRetry is the delay if a topic has refused all records for minutes.
	RefusedRetry = time.Minute
	// StoppedRetry is the delay if the centre refuses a sequence number that seems to be correct.
	StoppedRetry = 5 * time.Minute
)
