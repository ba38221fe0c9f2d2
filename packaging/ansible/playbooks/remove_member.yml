---
# Removes the members in retcd_remove for good, and revokes their certificates.
- name: Check that there are members
  ansible.builtin.import_playbook: check_group.yml

- name: Remove a member
  hosts: etcd
  gather_facts: false
  any_errors_fatal: true
  strategy: ansible.builtin.linear
  vars:
    __retcd_goal: remove_member
  tasks:
    - name: Make a plan
      ansible.builtin.import_role:
        name: retcd.cluster.retcd
        # The role checks the variables of all hosts itself, and also refuses unknown ones.
        rolespec_validate: false

    - name: Remove the member
      ansible.builtin.import_role:
        name: retcd.cluster.retcd
        tasks_from: remove.yml

    - name: Report the machines that were left out
      ansible.builtin.import_role:
        name: retcd.cluster.retcd
        tasks_from: report.yml
