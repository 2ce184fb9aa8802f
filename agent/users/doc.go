// Package users checks the user names and passwords of MQTT clients, and edits the
// file that has them. Begin with Verifier and File.
//
// The file has one line for each user, in the format of mosquitto_passwd. So a
// gateway can use the file of a Mosquitto broker, and the other way round:
//
//	name:$7$iterations$base64(salt)$base64(PBKDF2-HMAC-SHA512(password, salt))
//
// A further field has the keys for SCRAM (see scramPrefix), and a comment the name of each
// removed user (see Removed). Mosquitto ignores both.
//
// The hashes of Mosquitto 1.6 ($6$) and 2.1 ($argon2id$) work as well.
//
// Only its owner can read the file, and the owner stays the same when root edits it. An
// edit replaces the whole file, so a power cut leaves the old or the new one. The
// gateway reads it again when it has changed: a new user can connect at once. Wrong
// lines are reported and ignored.
//
// Checking a password is slow by design, so that a stolen file is of little use. To
// avoid that at every reconnect of a device, Verifier remembers the passwords that it
// has checked: in memory, and in a file for the next start (vault). Passwords from
// addresses that have sent wrong ones are checked last, one at a time (attemptQueue). So
// guesses don't keep devices waiting, and use at most one core.
package users
