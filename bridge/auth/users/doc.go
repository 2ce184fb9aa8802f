// Package users implements the user store of a gateway or site and verifies client passwords. Start with
// [Store] and [Verifier].
//
// # The store
//
// Users are rows in a replicated table, even on a standalone gateway, and are managed with `cistern user`. If
// the site has operators, the rows are signed, so that a stolen gateway cannot add users.
//
// A password file is an input to the store. Each gateway imports the new and changed lines of its
// password_file, and removes users whose lines were deleted. These rows are marked as imported and never
// replace an unmarked row. The file therefore controls a user until `cistern user` changes or removes that
// user, and an outdated file cannot bring a user back. Gateways cannot sign rows, so on a site with operators
// an imported row is valid only on gateways whose own file contains that line.
//
// # Password files
//
// A [File] has one line per user, in the format of mosquitto_passwd:
//
//	name:$7$iterations$base64(salt)$base64(PBKDF2-HMAC-SHA512(password, salt))
//
// Additional fields hold the user's topics and SCRAM keys (see topicsPrefix and scramPrefix), and the name of each
// removed user is kept in a comment (see [userlist.Removed]). Mosquitto ignores them all. Hashes from Mosquitto 1.6 ($6$) and 2.1
// ($argon2id$) are also supported. Invalid lines are reported and ignored.
//
// # Checking passwords
//
// Checking a password is slow by design, so that stolen hashes are of little use. [Verifier] caches the
// results in memory, so a device that reconnects is not checked again until the gateway restarts. Passwords
// from addresses that have sent wrong ones are checked last and one at a time (see attemptQueue), so password
// guessing does not delay devices and uses at most one core.
package users
