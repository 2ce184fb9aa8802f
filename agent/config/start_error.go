package config

// StartError is an error that keeps a gateway from starting.
type StartError struct {
	Key  string // the key that causes it
	Err  error
	Cure string
}

func (o *StartError) Error() string { return o.Key + ": " + o.Err.Error() }
func (o *StartError) Unwrap() error { return o.Err }
