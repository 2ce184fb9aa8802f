package config

// StartError is an error that keeps a gateway from starting.
type StartError struct {
	Key  string // the option that causes it
	Err  error
	Hint string
}

func (s *StartError) Error() string { return s.Key + ": " + s.Err.Error() }
func (s *StartError) Unwrap() error { return s.Err }
