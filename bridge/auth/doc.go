// Package auth defines authentication and authorization for all of a gateway's servers: MQTT, Kafka and the admin API.
//
// An [Authenticator] checks passwords, and [Access] returns the topic [Permissions] of a client. [Credentials]
// records how an open connection authenticated, so that a server can close the connection when its
// credentials are revoked.
//
// The implementations are in the subpackages users (the user store), acl (ACL files), certs (TLS
// certificates) and operator (operator keys). The servers import these packages, never the other way around.
package auth
