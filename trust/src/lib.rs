//! TLS, SASL and the cluster secret, for servers and clients alike.
