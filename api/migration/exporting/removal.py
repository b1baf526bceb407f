"""Plans and runs the removal of a bucket that exists only at the target."""

from api.client.s3 import s3_path
from api.migration.exporting import exposure
from api.migration.exporting.results import Plan
from api.migration.exporting.settings import fetch_target_setting
from api.migration.exporting.target_bucket import TargetBucket
from api.migration.exporting.wanted_settings import only_denials
from cluster.text import plural


class BucketRemoval(TargetBucket):
    """Removes a bucket that exists only at the target, or the versions in it that this cluster once had."""

    def add_to_plan(self, plan: Plan) -> None:
        """Add the bucket and its versions to a plan."""
        label, deletes = f"bucket {self._name}", self._consent.options.deletes
        if not self._may_have_removable_versions():
            (plan.kept if deletes else plan.surplus).add(
                label, self._why_bucket_stays() if deletes else "not in this cluster"
            )
            return
        count, kept, has_lock = 0, 0, self._has_lock()
        for found in self._compare(None, self._detect_kind(), "versions"):
            count += len(found.target)
            kept += self._add_surplus_to_plan(found, plan, has_lock=has_lock)
        self._add_bypass_to_plan(plan, has_lock=has_lock)
        if why := self._why_bucket_stays() or (kept and f"it keeps {plural(kept, 'version')}"):
            plan.kept.add(label, why)
        else:
            plan.surplus.add(label, f"with {plural(count, 'version')}")

    def run(self) -> None:
        """Remove what the owner has agreed to, and report the bucket if it stays."""
        why = self._why_bucket_stays()
        if self._may_have_removable_versions():
            if not why:  # the bucket must not stay public if some versions prevent its removal
                self._revoke_policy_grants()
            comparison = self._compare(None, self._detect_kind(), "versions")
            self._remove_surplus(comparison, self._make_key_exporter(comparison), lambda: None)
            # Some stores delete a bucket together with its objects, so the bucket must be known to be empty.
            if count := sum(len(found.target) for found in comparison):
                why = f"it keeps {plural(count, 'version')}"
            why = why or "; ".join(comparison.notes)
        if why:
            self._report.settings.append(f"{self._name}: this bucket exists only at the target: {why}")
            return
        self._target.call("DELETE", s3_path(self._name)).body()
        self._provenance.record.forget_bucket(self._name)

    def _why_bucket_stays(self) -> str:
        return self._consent.why_not_remove(is_own=self._provenance.had_bucket(self._name))

    def _may_have_removable_versions(self) -> bool:
        is_known = self._provenance.had_bucket(self._name) or bool(self._provenance.exported_from(self._name))
        return not self._consent.why_not_remove(is_own=is_known)

    def _revoke_policy_grants(self) -> None:
        path, policy = s3_path(self._name), fetch_target_setting(self._target, self._name, "policy")
        if exposure.may_grant_anonymous_access(policy):
            if denials := only_denials(policy):
                self._target.send_bytes("PUT", path, denials, {"policy": ""}).body()
            else:
                self._target.call("DELETE", path, query={"policy": ""}).body()
