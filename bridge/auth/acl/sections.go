package acl

import "slices"

// Section is the part of a file that has the rules of a user.
type Section struct {
	User    string
	Line    int // of its first user line
	HasDeny bool
}

// Sections returns the sections of the last valid version of the file, in their order.
func (f *File) Sections() []Section {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.valid == nil {
		return nil
	}
	var all []Section
	for user, line := range f.valid.userLines {
		all = append(all, Section{user, line, slices.ContainsFunc(f.valid.users[user], func(r rule) bool { return r.access == deny })})
	}
	slices.SortFunc(all, func(a, b Section) int { return a.Line - b.Line })
	return all
}
