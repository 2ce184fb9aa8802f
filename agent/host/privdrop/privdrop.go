package privdrop

import (
	"os"
	"os/user"
	"strconv"

	"cistern/gossip/base/sys"
)

// OwnerOf returns the owner of a file or directory.
func OwnerOf(path string) (uid int, ok bool) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, false
	}
	s, ok := sys.StatOf(info)
	return s.UID, ok
}

// Name returns the name of a user, or the numeric ID if the user has no name.
func Name(uid int) string {
	number := strconv.Itoa(uid)
	if u, err := user.LookupId(number); err == nil {
		return u.Username
	}
	return number
}
