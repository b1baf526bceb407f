"""Commands for the settings and the certificate that all hosts share."""
