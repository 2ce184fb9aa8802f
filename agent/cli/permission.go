package cli

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"cistern/agent/host/privdrop"
	"cistern/gossip/base/sys"
)

// permissionHint returns a hint for a permission error on a file or socket.
func permissionHint(err error) string {
	switch path, name := deniedOwner(err); {
	case name == "":
		return ""
	case privdrop.IsRoot():
		return "root uses a gateway's files with the permissions of its user, " + privdrop.Name(os.Geteuid()) + ": see `ls -ld " + sys.ShellQuote(path) + "`"
	case name == "you":
		return path + " belongs to you, but its mode denies access: see `ls -ld " + path + "`"
	default:
		return path + " belongs to " + name + ": run the same command with sudo"
	}
}

// deniedOwner returns the file or directory to which access was denied, and the name of its owner:
// "you" for the user of this process, or "" if the owner is not the reason or not known.
func deniedOwner(err error) (path, name string) {
	for path = deniedPath(err); path != ""; path = filepath.Dir(path) {
		uid, ok := privdrop.OwnerOf(path)
		switch me := os.Geteuid(); {
		case ok && me == 0: // root was denied for another reason
			return path, ""
		case ok && uid == me:
			return path, "you"
		case ok:
			return path, privdrop.Name(uid)
		case path == filepath.Dir(path):
			return path, ""
		}
	}
	return "", ""
}

// deniedPath returns the path of the file or socket in an error, or "".
func deniedPath(err error) string {
	if file, ok := errors.AsType[*fs.PathError](err); ok {
		return file.Path
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		if socket, ok := op.Addr.(*net.UnixAddr); ok {
			return socket.Name
		}
	}
	return ""
}
