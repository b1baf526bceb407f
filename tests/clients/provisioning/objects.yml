# Stores the file `source` in a new bucket named `label`, copies the object, and fetches the copy.
- hosts: localhost
  gather_facts: false
  tasks:
    - amazon.aws.s3_bucket:
        name: "{{ label }}"

    - amazon.aws.s3_object:
        bucket: "{{ label }}"
        object: stored
        src: "{{ source }}"
        mode: put

    - amazon.aws.s3_object:
        bucket: "{{ label }}"
        object: copied
        copy_src: { bucket: "{{ label }}", object: stored }
        mode: copy

    - amazon.aws.s3_object:
        bucket: "{{ label }}"
        object: copied
        dest: "{{ source }}.fetched"
        mode: get
