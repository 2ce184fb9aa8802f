//go:build race

package rebatch

const raceEnabled = true
