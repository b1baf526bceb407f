# Creates a bucket, a user and a role named `label`, or removes them if `state` is absent.
- hosts: localhost
  gather_facts: false
  tasks:
    - amazon.aws.iam_user:
        name: "{{ label }}"
        tags: "{{ labels }}"
        state: "{{ state }}"
      register: user

    - amazon.aws.iam_access_key:
        user_name: "{{ label }}"
      register: key
      when: key_file is not exists

    - ansible.builtin.copy:
        content: "{{ [key.access_key_id, key.secret_access_key] | to_json }}"
        dest: "{{ key_file }}"
      when: key is changed

    - amazon.aws.s3_bucket:
        name: "{{ label }}"
        tags: "{{ labels }}"
        state: "{{ state }}"
        force: true
        policy:
          Version: "2012-10-17"
          Statement:
            - Effect: Allow
              Principal: { AWS: "{{ user.user.arn | default('') }}" }
              Action: s3:GetObject
              Resource: arn:aws:s3:::{{ label }}/*

    - amazon.aws.iam_role:
        name: "{{ label }}"
        tags: "{{ labels }}"
        state: "{{ state }}"
        managed_policies: [AmazonS3ReadOnlyAccess]
        assume_role_policy_document:
          Version: "2012-10-17"
          Statement:
            - Effect: Allow
              Principal: { AWS: "{{ user.user.arn | default('') }}" }
              Action: sts:AssumeRole
