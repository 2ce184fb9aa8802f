package users

import (
	"cistern/bridge/auth/userlist"
)

// These types are declared in package userlist, which clients of the admin API import.
type (
	Change = userlist.Change
	Entry  = userlist.Entry
	List   = userlist.List
)

// The hash of a removed user, and the name of the table with the users. See package userlist.
const (
	Removed = userlist.Removed
	Table   = userlist.Table
)
