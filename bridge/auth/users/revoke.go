package users

import (
	"fmt"
	"slices"
	"strings"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/human"
	"cistern/segstore/table"
)

// operatorsKey is the state key for the operators' public keys at the last start, one per line.
const operatorsKey = "users/operators"

// checkRevocations returns an error if removing an operator from the local config would bring back a removed
// user or an old password. That operator's rows now look forged, so the rows before them would count again.
func (s *Store) checkRevocations() error {
	state := s.config.Journal.State()
	previous, err := operator.ParseAll(slices.Collect(strings.Lines(string(state.Get(operatorsKey)))))
	if err != nil || slices.Equal(previous, s.config.Operators) {
		return err
	}
	if names := s.revivedWithout(previous); len(names) > 0 {
		return fmt.Errorf("removing an operator from [site] would undo their changes to the users %s: "+
			"put the line back, start the gateway, run `cistern user sign` as another operator, and then remove the line", human.Names(names))
	}
	var lines []byte
	for _, key := range s.config.Operators {
		lines = fmt.Appendln(lines, key)
	}
	state.Put(operatorsKey, lines)
	return nil
}

// revivedWithout returns the users whose removal or new password counts only with the previous operators.
func (s *Store) revivedWithout(previous operator.PublicKeys) (names []string) {
	choose := chooseRow(slices.Concat(previous, s.config.Operators), s.config.Site)
	before := table.New(table.Config{Name: userlist.Table, Store: s.config.Journal, Choose: choose})
	for name, row := range before.Range("") {
		if _, _, err := previous.Open(s.location(name), row); err != nil {
			continue
		}
		was, now := rowHash(row), s.Get(name)
		lockedOut := was != userlist.Removed && (now == "" || now == userlist.Removed) // that fails closed
		if now != was && !lockedOut {
			names = append(names, name)
		}
	}
	return names
}
