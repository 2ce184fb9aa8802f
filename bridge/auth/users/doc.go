// Package users has the user store of a gateway or site, and checks the passwords of clients. Begin with [Store] and [Verifier].
//
// # The store
//
// Users are rows of one replicated table, on a standalone gateway too. `cistern user` changes them. If the site has operators,
// these rows are signed, so that a stolen gateway can't add users.
//
// A password file is an input to the store. Each gateway imports the lines of its password_file that are new or have changed,
// and removes the users whose lines were deleted. These rows are marked as imported, and never replace a row without the mark.
// So the file controls a user until `cistern user` changes or removes that user, and an old file can't bring a user back.
// A gateway can't sign. So with operators, an imported row is valid only at the gateways whose own file has that line.
//
// # Password files
//
// A [File] has one line for each user, in the format of mosquitto_passwd:
//
//	name:$7$iterations$base64(salt)$base64(PBKDF2-HMAC-SHA512(password, salt))
//
// A further field has the keys for SCRAM (see scramPrefix), and a comment has the name of each removed user (see [Removed]).
// Mosquitto ignores both. The hashes of Mosquitto 1.6 ($6$) and 2.1 ($argon2id$) work as well. Invalid lines are reported and
// ignored.
//
// # Checking passwords
//
// A check is slow by design, so that stolen hashes are of little use. Verifier remembers the results in memory, so a device
// that reconnects needs no second check until the gateway restarts. Passwords from addresses that have sent wrong ones are
// checked last, one at a time (attemptQueue). So guesses don't keep devices waiting, and use at most one core.
package users
