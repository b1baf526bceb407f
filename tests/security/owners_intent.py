"""A plain model of what the owner of one bucket means to share. It knows nothing of policies."""

from dataclasses import dataclass, field

ACTIONS = ("read", "list", "write")


@dataclass
class Intent:
    """`public` maps a folder to whether it may be listed. `grants` maps a holder to its folders and their permissions.
    `links` maps the path of each link that was ever made to its folder, or to None once it has ended."""

    is_public: bool = False
    is_published: bool = False
    public: dict[str, bool] = field(default_factory=dict)
    grants: dict[str, dict[str, set[str]]] = field(default_factory=dict)
    links: dict[str, str | None] = field(default_factory=dict)

    def allows(self, caller, action, name):
        """Whether a caller may act on a key, or list a folder. A restricted key has only its own permissions."""
        if any(name.startswith(folder) and action in given for folder, given in self.grants.get(caller, {}).items()):
            return True
        listings = [listing for folder, listing in self.public.items() if name.startswith(folder)]
        is_open = {
            "read": self.is_public or self.is_published or bool(listings),
            "list": self.is_public or any(listings),
        }
        return caller != "key" and is_open.get(action, False)

    def is_folder_exposed(self, folder):
        overlaps = any(one.startswith(folder) or folder.startswith(one) for one in self.public)
        return self.is_public or self.is_published or overlaps

    def remove(self, folder, *, by=None, to=None, objects=()):
        """A folder is deleted, or renamed `to` another name beside `objects`. A user who removes it (`by`) removes
        only the folders that are entries of the user's own folder."""
        own = dict(self.grants.get(by, {}))

        def is_gone(name):
            return name.startswith(folder) and (by is None or any(name[:-1].startswith(one) for one in own))

        self.public = {one: listing for one, listing in self.public.items() if not is_gone(one)}
        self.links = {path: None if one is None or is_gone(one) else one for path, one in self.links.items()}
        for places in self.grants.values():
            for old in [*filter(is_gone, places)]:
                given, new = places.pop(old), to and to + old.removeprefix(folder)
                if new and not any(key.startswith(new) for key in objects):
                    places[new] = places.get(new, set()) | given

    def remove_bucket(self):
        self.is_public = self.is_published = False
        self.public, self.grants, self.links = {}, {}, dict.fromkeys(self.links)
