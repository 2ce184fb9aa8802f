//go:build !linux

package progress

func stateOf(int) State { return State{} }
