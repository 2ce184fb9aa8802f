// Package auth defines authentication and authorization for all of a gateway's servers: MQTT, Kafka and the admin API.
//
// An [Authenticator] checks passwords, and [Access] gives a client its [Permissions] to topics. A [Login] holds the credentials
// that an open connection presented, so that a server can close the connection when they are revoked.
//
// The subpackages have the implementations: users (the user store), acl (ACL files), certs (TLS certificates) and operator
// (operator keys). The servers import these packages, never the other way around.
package auth
