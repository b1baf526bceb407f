"""The actions of STS: temporary credentials."""
