package mosquitto

import (
	"errors"
	"math"
)

const (
	noPSK        = "the gateway does not support pre-shared keys: use certificates, or passwords over TLS"
	ownReconnect = "the gateway reconnects by itself, and keeps its session at the broker"
	noLocalLogin = "the gateway does not connect to itself"
	bridgeTLS    = "the gateway connects with TLS 1.2 or 1.3 and secure cipher suites: check that the broker supports them"
	noNotices    = "the gateway does not publish the state of the connection: see `cistern status`"
)

// bridgeSpecs has the directives of a bridge.
var bridgeSpecs = map[string]spec{
	"connection":                     {syntax: word},
	"address":                        {syntax: wordList, repeat: once},
	"bridge_alpn":                    {syntax: text, repeat: once, difference: "the gateway sends no ALPN: use a port of the broker that does not need it"},
	"bridge_attempt_unsubscribe":     {syntax: boolean, irrelevant: ownReconnect},
	"bridge_bind_address":            {syntax: text, repeat: once, difference: "the gateway uses the address that the system's routes select: add a route"},
	"bridge_cafile":                  {syntax: text, repeat: once},
	"bridge_capath":                  {syntax: text, repeat: once},
	"bridge_certfile":                {syntax: text, repeat: once},
	"bridge_ciphers":                 {syntax: text, repeat: once, difference: bridgeTLS},
	"bridge_ciphers_tls1.3":          {syntax: text, repeat: once, difference: bridgeTLS},
	"bridge_identity":                {syntax: text, repeat: once, difference: noPSK},
	"bridge_insecure":                {syntax: boolean, same: isOff, difference: "the broker's certificate is always checked: set server_name to the name in it"},
	"bridge_keyfile":                 {syntax: text, repeat: once},
	"bridge_max_packet_size":         {syntax: number, same: []string{"0"}},
	"bridge_max_topic_alias":         {syntax: uint16s, irrelevant: "topic aliases only save bytes"},
	"bridge_outgoing_retain":         {syntax: boolean, same: isOn},
	"bridge_protocol_version":        {syntax: protocolVersion, irrelevant: "the gateway chooses the version of MQTT"},
	"bridge_psk":                     {syntax: text, repeat: once, difference: noPSK},
	"bridge_receive_maximum":         {syntax: numberIn(1, math.MaxUint16), difference: "set window in [[mqtt.source]]"},
	"bridge_reload_type":             {syntax: oneOf("lazy", "immediate"), irrelevant: ownReconnect},
	"bridge_require_ocsp":            {syntax: boolean, same: isOff, difference: "the gateway does not support OCSP"},
	"bridge_session_expiry_interval": {syntax: numberIn(0, math.MaxUint32), irrelevant: ownReconnect},
	"bridge_tcp_keepalive":           {syntax: wordList, irrelevant: ownReconnect},
	"bridge_tcp_user_timeout":        {syntax: number, irrelevant: ownReconnect},
	"bridge_tls_use_os_certs":        {syntax: boolean},
	"bridge_tls_version":             {syntax: text, repeat: once, same: []string{"tlsv1.2"}, difference: bridgeTLS},
	"cleansession":                   {syntax: boolean, same: isOff, difference: "the gateway always keeps a session at the broker, so that nothing is lost while it is away"},
	"idle_timeout":                   {syntax: number, irrelevant: ownReconnect},
	"keepalive_interval":             {syntax: numberIn(math.MinInt32, math.MaxUint16), irrelevant: ownReconnect},
	"local_cleansession":             {syntax: boolean, irrelevant: noLocalLogin},
	"local_clientid":                 {syntax: text, repeat: once, irrelevant: noLocalLogin},
	"local_password":                 {syntax: text, repeat: once, irrelevant: noLocalLogin},
	"local_username":                 {syntax: text, repeat: once, irrelevant: noLocalLogin},
	"notification_topic":             {syntax: text, repeat: once, difference: noNotices},
	"notifications":                  {syntax: boolean, same: isOff, difference: noNotices},
	"notifications_local_only":       {syntax: boolean, same: isOff, difference: noNotices},
	"remote_clientid":                {syntax: text, repeat: once},
	"remote_password":                {syntax: text, repeat: once},
	"remote_username":                {syntax: text, repeat: once},
	"restart_timeout":                {syntax: wordList, irrelevant: ownReconnect},
	"round_robin":                    {syntax: boolean, same: isOff, difference: "the gateway uses only one address"},
	"start_type":                     {syntax: oneOf("automatic", "lazy", "once"), same: []string{"automatic"}, difference: "the gateway is always connected"},
	"threshold":                      {syntax: number, irrelevant: "it only applies to start_type lazy"},
	"topic":                          {syntax: wordList, repeat: adds},
	"try_private":                    {syntax: boolean, irrelevant: "the gateway detects loops by itself"},
}

// protocolVersion is the syntax of bridge_protocol_version, which allows nothing behind the word.
func protocolVersion(rest string) (string, error) {
	w, err := oneOf("mqttv31", "mqttv311", "mqttv50")(rest)
	if err == nil && w != rest {
		return "", errors.New("nothing may follow the version, not even a space or a comment")
	}
	return w, err
}
